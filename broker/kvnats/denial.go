package kvnats

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// denialPollInterval is how soon a lookup notices that the server has denied it.
const denialPollInterval = 5 * time.Millisecond

var errLookupDenied = errors.New("the server denied a lookup")

// isUnreadable reports whether a lookup failed because the stream's settings are out of this user's
// reach. A stream in another account or domain can confirm events, although no lookup finds it.
func isUnreadable(err error) bool {
	return errors.Is(err, errLookupDenied) || errors.Is(err, nats.ErrNoResponders) ||
		errors.Is(err, jetstream.ErrStreamNotFound) || errors.Is(err, jetstream.ErrJetStreamNotEnabled) ||
		errors.Is(err, jetstream.ErrJetStreamNotEnabledForAccount)
}

// describeInterestUnlessDenied returns errLookupDenied as soon as the server denies a lookup. The
// server does not respond to such a request, so events would otherwise wait for its timeout.
func (c Config) describeInterestUnlessDenied(ctx context.Context, stream string) (interest, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	conn := c.JetStream.Conn()
	earlier := conn.LastError()
	go func() { cancel(awaitDenial(ctx, conn, stream, earlier)) }()
	i, err := c.describeInterest(ctx, stream)
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, errLookupDenied) {
		return interest{}, cause
	}
	// The denial for another stream can replace this one's before the poll sees it.
	if last := conn.LastError(); errors.Is(err, context.DeadlineExceeded) && deniesLookup(last) && last != earlier {
		return interest{}, fmt.Errorf("%w: %w", errLookupDenied, last)
	}
	return i, err
}

// awaitDenial polls the connection's last error, because its error handler belongs to the application.
// It ignores the earlier error, since the permission may have been granted after it.
func awaitDenial(ctx context.Context, conn *nats.Conn, stream string, earlier error) error {
	ticker := time.NewTicker(denialPollInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker.C:
		}
		err := conn.LastError()
		if deniesLookup(err) && err != earlier && strings.Contains(err.Error(), "."+stream+`"`) {
			return fmt.Errorf("%w: %w", errLookupDenied, err)
		}
	}
}

func deniesLookup(err error) bool {
	if !errors.Is(err, nats.ErrPermissionViolation) {
		return false
	}
	text := err.Error()
	return strings.Contains(text, ".STREAM.INFO.") || strings.Contains(text, ".CONSUMER.LIST.")
}
