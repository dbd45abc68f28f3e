package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// doomedBookings takes the readers further than a restored cluster would get with its first
// entries, if it continued from the backup's revision.
const doomedBookings = 300

// Entries is a workload that creates entries with put_next, while a reader and an exporter follow
// them by key. Below feature level 8, all of its writes fail. Call Start, then Finish or Close.
type Entries struct {
	Recorder *Recorder
	Seed     uint64
	Open     Opener
	// Journal is the path of the journaled writer's journal.
	Journal string
	// Pause is the mean time between the calls of each writer and reader.
	Pause time.Duration

	readers []*entryReader
	halt    context.CancelFunc
	running sync.WaitGroup
}

// Start starts the writers and readers.
func (e *Entries) Start(ctx context.Context) {
	ctx, e.halt = context.WithCancel(ctx)
	for i, name := range []string{txnWriter, messageWriter, batchWriter, journalWriter} {
		w := e.newWriter(name, uint64(i))
		e.running.Go(func() { w.run(ctx) })
	}
	e.readers = []*entryReader{
		{Entries: e, name: "entries-reader", prefix: history.KeptEntries},
		{Entries: e, name: "entries-exporter", prefix: history.ExportedEntries, deletes: true},
	}
	for _, r := range e.readers {
		e.running.Go(func() { r.run(ctx) })
	}
}

func (e *Entries) newWriter(name string, stream uint64) *entryWriter {
	return &entryWriter{Entries: e, name: name, random: rand.New(rand.NewPCG(e.Seed, 90+stream))}
}

// RunAhead creates entries through c, and lets the readers read them. Call it between a backup and
// its restore, so that the readers resume after keys that the restored cluster never had.
func (e *Entries) RunAhead(ctx context.Context, c *client.Client) error {
	w := e.newWriter("entries-doomed", 9)
	for range doomedBookings {
		booking := w.newBooking()
		booking.Doomed = true
		w.commit(ctx, c, booking)
	}
	return e.catchUp(ctx, c)
}

// Close stops the writers and readers.
func (e *Entries) Close() {
	e.halt()
	e.running.Wait()
}

// Finish stops the writers, reads the kept entries, and lets the readers catch up. It then reads
// the entries that the exporter has left.
func (e *Entries) Finish(ctx context.Context) error {
	e.Close()
	c, err := e.Open(ctx)
	if err != nil {
		return err
	}
	defer closeWithin(c, time.Second)
	if err := e.recordAll(ctx, c, history.KeptEntries); err != nil {
		return err
	}
	if err := e.catchUp(ctx, c); err != nil {
		return err
	}
	return e.recordAll(ctx, c, history.ExportedEntries)
}

func (e *Entries) catchUp(ctx context.Context, c *client.Client) error {
	for _, r := range e.readers {
		for err := r.resume(ctx, c); err != nil; err = r.resume(ctx, c) {
			if Sleep(ctx, retryPause); ctx.Err() != nil {
				return fmt.Errorf("%s did not catch up: %w", r.name, err)
			}
		}
	}
	return nil
}

func (e *Entries) recordAll(ctx context.Context, c *client.Client, prefix string) error {
	return e.Recorder.recordLedger(ctx, prefix, func(op *history.Operation) (err error) {
		op.Entries, err = readEntries(ctx, c, prefix, prefixEnd(prefix))
		return err
	})
}

// withClients calls live with one client after another, until ctx is done.
func (e *Entries) withClients(ctx context.Context, live func(*client.Client), options ...client.Option) {
	for ; ctx.Err() == nil; Sleep(ctx, retryPause) {
		if c, err := e.Open(ctx, options...); err == nil {
			live(c)
			closeWithin(c, time.Second)
		}
	}
}

func (e *Entries) pause(ctx context.Context) { Sleep(ctx, rand.N(2*e.Pause)) }
