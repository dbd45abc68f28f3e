package sqloutbox

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

const parkedSuffix = "/parked"

var (
	retryBackoff = backoff.New(time.Second, 30*time.Second)
	notASCII     = regexp.MustCompile(`[^[:ascii:]]`)
)

// record stores the results of attempts, and then releases the batches that have ended. After an
// error, the next call continues with what is left.
func (r *relay) record(ctx context.Context) error {
	left := &r.unrecorded
	r.sender.moveResults(left)
	if len(left.confirmed) > 0 {
		if _, err := r.db.Exec(ctx, withRows(r.statements["delete"], left.confirmed)); err != nil {
			return err
		}
		left.confirmed = nil
	}
	for ; len(left.failed) > 0; left.failed = left.failed[1:] {
		if err := r.recordFailure(ctx, left.failed[0]); err != nil {
			return err
		}
	}
	r.sender.release(left.ended)
	for _, sc := range left.progressed {
		sc.skipCooldown = true
	}
	*left = results{}
	return nil
}

func (r *relay) recordFailure(ctx context.Context, e *row) (err error) {
	if e.parked && len(r.name+parkedSuffix) > maxNameBytes {
		e.parked, e.err = false, errors.New("the outbox's name is too long to park an event: "+e.err.Error())
	}
	text := label.Text(strings.ReplaceAll(e.err.Error(), "\x00", "")) // PostgreSQL rejects NUL.
	details := []any{"id", e.id, "key", e.key, "topic", e.topic, "order_key", e.orderKey.String,
		"failures", e.failures + 1, "err", text}
	if e.parked {
		if _, err = r.db.Exec(ctx, r.statements["park"], r.name+parkedSuffix, text, e.id, e.createdAt); err == nil {
			r.logger.Warn("parked an event, because the publisher gave up; its order key continues", details...)
		}
	} else {
		r.warn("failed to publish an event; it is retried, and blocks its order key", details...)
		delay := retryBackoff.Delay(e.failures).Milliseconds()
		_, err = r.db.Exec(ctx, r.statements["fail"], delay, text, e.id, e.createdAt)
	}
	if err != nil {
		e.err = errors.New(notASCII.ReplaceAllString(text, "?")) // The database's encoding may be the cause.
	}
	return err
}
