package integration

import (
	"context"
	"database/sql"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

func (b *bank) openOutbox(options ...sqloutbox.Option) *sqloutbox.Outbox {
	return b.openOutboxOn(b.db, "events", options...)
}

func (b *bank) openOutboxOn(db *sql.DB, name string, options ...sqloutbox.Option) *sqloutbox.Outbox {
	b.t.Helper()
	options = slices.Insert(options, 0, sqloutbox.WithLogger(slog.New(slog.NewTextHandler(b.t.Output(), nil))))
	require.NoError(b.t, sqloutbox.CreateSchema(b.t.Context(), db, b.Dialect, options...))
	outbox, err := sqloutbox.Open(b.t.Context(), db, b.Dialect, name, options...)
	require.NoError(b.t, err)
	return outbox
}

// dropLapIndex leaves the tables as 0.5.0 created them.
func (b *bank) dropLapIndex() {
	b.exec(choose(b.Dialect == sqlinbox.MySQL, "DROP INDEX lap ON kvonce_outbox_events", "DROP INDEX kvonce_outbox_events_lap"))
}

// event returns an event whose order key is the part of its key before any slash.
func event(key string) sqloutbox.Event {
	return sqloutbox.Event{Key: key, Topic: "payments", OrderKey: key[:max(strings.Index(key, "/"), 0)]}
}

// add commits events in one transaction.
func (b *bank) add(outbox *sqloutbox.Outbox, keys ...string) {
	b.t.Helper()
	tx := b.begin()
	for _, key := range keys {
		require.NoError(b.t, outbox.Add(b.t.Context(), tx, event(key)))
	}
	require.NoError(b.t, tx.Commit())
}

// relay runs a relay until the test ends or stop is called.
func (b *bank) relay(outbox *sqloutbox.Outbox, publish sqloutbox.Publisher) (stop func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(b.t, outbox.Relay(ctx, publish)) })
	stop = func() {
		cancel()
		running.Wait()
	}
	b.t.Cleanup(stop)
	return stop
}

// awaitStatus waits until the outbox has the given numbers of events and of failing events.
func (b *bank) awaitStatus(outbox *sqloutbox.Outbox, events, failing int64) {
	b.t.Helper()
	b.await("the relay", func() bool {
		s, err := outbox.Status(b.t.Context())
		return err == nil && s.Events == events && s.Failing == failing
	})
}

// drain relays all events, and returns their keys.
func (b *bank) drain(outbox *sqloutbox.Outbox) []string {
	b.t.Helper()
	var d destination
	defer b.relay(outbox, d.publish)()
	b.awaitStatus(outbox, 0, 0)
	return d.keys()
}

// destination records the first delivery of each event.
type destination struct {
	before sqloutbox.Publisher // if set, it can delay or reject an event

	mu     sync.Mutex
	events []sqloutbox.Event
}

func (d *destination) publish(ctx context.Context, e sqloutbox.Event) error {
	if d.before != nil {
		if err := d.before(ctx, e); err != nil {
			return err
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if !slices.ContainsFunc(d.events, func(seen sqloutbox.Event) bool { return seen.Key == e.Key }) {
		d.events = append(d.events, e)
	}
	return nil
}

func (d *destination) keys() (keys []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.events {
		keys = append(keys, e.Key)
	}
	return keys
}

// gate returns a publisher that ignores its context and waits for open, for keys with the prefix.
func (b *bank) gate(prefix string) (publish sqloutbox.Publisher, awaitArrival, open func()) {
	arrived, arrive := context.WithCancel(context.Background())
	opened, open := context.WithCancel(b.t.Context())
	return func(_ context.Context, e sqloutbox.Event) error {
		if strings.HasPrefix(e.Key, prefix) {
			arrive()
			<-opened.Done()
		}
		return nil
	}, func() { b.await("the publisher", func() bool { return arrived.Err() != nil }) }, open
}
