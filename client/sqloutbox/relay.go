package sqloutbox

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

const (
	renewInterval   = time.Second // The lease lasts 5 seconds; see the statement "lease".
	databaseTimeout = 20 * time.Second
	// offerAfter is how long a relay may have only failures before another one can take its lease.
	offerAfter = 10 * time.Second
	// warnInterval separates warnings of one kind. It is also the age at which an event is late.
	warnInterval = 15 * time.Second
)

var (
	retryBackoff = backoff.New(time.Second, 30*time.Second)
	notASCII     = regexp.MustCompile(`[^[:ascii:]]`)
)

// relay is the state of one Relay call. Only that call's goroutine uses it.
type relay struct {
	*Outbox
	sender
	owner     string
	leased    bool
	renewedAt time.Time
	lastTime  map[string]time.Time // see isDue
}

// Relay publishes the outbox's events until ctx is cancelled. It then waits up to 5 seconds for
// running publishers, and returns nil. Run it in any number of processes: one is active, and another
// takes over about 5 seconds after that one dies or freezes.
//
// An event that fails is retried until it succeeds or an operator deletes it, and blocks only later
// events with its order key. Relay waits while the database is unavailable, and returns an error if a
// table or permission is missing. It uses one connection at a time, and none while it publishes.
func (o *Outbox) Relay(ctx context.Context, publish Publisher) error {
	if publish == nil {
		return misconfigured("the publisher must not be nil")
	}
	lasting, cancel := grace.Extend(ctx)
	defer cancel()
	host, _ := os.Hostname() // The name only helps an operator find the process.
	r := &relay{Outbox: o, sender: newSender(lasting, publish, o.concurrency, o.publishTimeout),
		owner: fmt.Sprintf("%s:%d:%.8s", host, os.Getpid(), rand.Text()), lastTime: map[string]time.Time{}}
	defer r.stop(ctx)
	for ctx.Err() == nil {
		pause, err := r.round(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, consume.ErrInvalid) || errors.Is(err, consume.ErrNotAllowed) && !sqldb.IsLoginRejected(err):
			r.logger.Error("the outbox relay has stopped", "err", err)
			return err
		case err != nil:
			pause = renewInterval
			r.warn("the outbox relay is waiting for the database; check its connections, locks and standby", "err", err)
		}
		if pause > 0 {
			r.await(ctx, time.After(pause))
		}
	}
	return nil
}

// round publishes one batch, and returns how long to wait before the next one.
func (r *relay) round(ctx context.Context) (pause time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	if err := r.record(ctx); err != nil {
		return 0, err
	}
	if err := r.renew(ctx); err != nil || !r.leased {
		return renewInterval, err
	}
	r.warnIfLate(ctx)
	start := time.Now()
	batch, err := r.read(ctx, r.roomForRetries())
	if err != nil {
		return 0, err
	}
	// A read is slow if it passes many blocked events, and must not keep the database busy then.
	pause = min(max(r.pollInterval, 4*time.Since(start)), renewInterval)
	if r.send(ctx, batch); len(r.confirmed) > 0 {
		return 0, nil
	}
	return pause, nil
}

// record stores the results of attempts. It also hides running attempts, and so their order keys,
// from the next read.
func (r *relay) record(ctx context.Context) error {
	r.collect()
	if err := r.execForRows(ctx, "delete", r.confirmed); err != nil {
		return err
	}
	for r.confirmed = nil; len(r.failed) > 0; r.failed = r.failed[1:] {
		row := r.failed[0]
		text := label.Text(strings.ReplaceAll(row.err.Error(), "\x00", "")) // PostgreSQL rejects NUL.
		r.warn("failed to publish an event; it is retried, and blocks its order key", "id", row.id,
			"key", row.event.Key, "topic", row.event.Topic, "order_key", row.event.OrderKey,
			"failures", row.failures+1, "err", text)
		delay := retryBackoff.Delay(row.failures).Milliseconds()
		if _, err := r.db.Exec(ctx, r.statements["fail"], delay, text, row.id, row.createdAt); err != nil {
			row.err = errors.New(notASCII.ReplaceAllString(text, "?")) // The database's encoding may be the cause.
			return err
		}
	}
	return r.execForRows(ctx, "hold", slices.Collect(maps.Keys(r.running)))
}

// renew takes or extends the lease, which only prevents duplicates. Order does not depend on it.
func (r *relay) renew(ctx context.Context) error {
	if time.Since(r.renewedAt) < renewInterval {
		return nil
	}
	if !r.leased {
		r.failingSince = time.Time{}
		if err := r.register(ctx); err != nil {
			return err
		}
	}
	failing := 0
	if !r.failingSince.IsZero() && time.Since(r.failingSince) > offerAfter {
		failing = 1 // The cause may be this process's configuration or network.
	}
	rows, err := r.db.Exec(ctx, r.statements["lease"], r.owner, failing, r.name, r.owner)
	if err != nil {
		return err
	}
	if leased := rows > 0; leased != r.leased || r.renewedAt.IsZero() {
		r.logger.Info("the outbox relay changed its role", "active", leased, "owner", r.owner)
	}
	r.leased, r.renewedAt = rows > 0, time.Now()
	return nil
}

func (r *relay) register(ctx context.Context) error {
	if r.dialect == MySQL {
		var autocommit bool
		if err := r.db.Pool.QueryRowContext(ctx, "SELECT @@autocommit").Scan(&autocommit); err != nil {
			return r.db.Wrap(err)
		}
		if !autocommit {
			return misconfigured("the relay needs autocommit; add autocommit=1 to its connection string")
		}
	}
	_, err := r.db.Exec(ctx, r.statements["register"], r.name)
	return err
}

// stop lets another relay continue at once, and without duplicates if all attempts end in time.
func (r *relay) stop(ctx context.Context) {
	ctx = context.WithoutCancel(ctx)
	for deadline := time.After(grace.Period); len(r.running) > 0 && r.await(ctx, deadline) != nil; {
	}
	ctx, cancel := context.WithTimeout(ctx, grace.Period)
	defer cancel()
	err := r.record(ctx)
	if err == nil && r.leased {
		_, err = r.db.Exec(ctx, r.statements["release"], r.name, r.owner)
	}
	if err != nil {
		r.logger.Warn("the outbox relay did not stop cleanly; some events may be published again", "err", err)
	}
}

func (r *relay) warnIfLate(ctx context.Context) {
	if !r.isDue("status") {
		return
	}
	if s, err := r.Status(ctx); err == nil && s.OldestAge > warnInterval { // The next read reports an outage.
		r.logger.Warn("the outbox is behind", "oldest_age", s.OldestAge.Round(time.Second),
			"events", s.Events, "failing", s.Failing, "publishing", len(r.running))
	}
}

func (r *relay) warn(message string, args ...any) {
	if r.isDue(message) {
		r.logger.Warn(message, args...)
	}
}

// isDue returns true at most once per warnInterval for each name.
func (r *relay) isDue(name string) bool {
	if time.Since(r.lastTime[name]) < warnInterval {
		return false
	}
	r.lastTime[name] = time.Now()
	return true
}
