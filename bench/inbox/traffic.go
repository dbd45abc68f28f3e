package main

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

const expiryInterval = 100 * time.Millisecond

// store is an inbox that holds a dataset.
type store interface {
	process(ctx context.Context, m message) error
	expireBefore(ctx context.Context, m message) error
}

// traffic keeps a store in a steady state: one loaded message expires for each new message,
// regardless of throughput.
type traffic struct {
	dataset
	sent atomic.Int64 // new messages so far, in all runs
}

// expiryTarget returns the oldest message that should still be retained. The newest 20% of the
// dataset never expires, so that even a small dataset has keys left to verify.
func (t *traffic) expiryTarget() message { return message(min(t.sent.Load(), t.records*4/5)) }

// firstRetained returns a message that has not expired. No later message has expired either. The
// result includes a margin for the messages that expire between two adjustments of the retention,
// even if a request stalls.
func (t *traffic) firstRetained() message {
	return t.expiryTarget() + message(uint64(stallTimeout.Milliseconds())/t.interval) + 1
}

func (t *traffic) run(ctx context.Context, l load, s store) (done harness.Outcome, err error) {
	group, ctx := errgroup.WithContext(ctx)
	finished := make(chan struct{})
	group.Go(func() (err error) {
		defer close(finished)
		done, err = l.run(ctx, func(ctx context.Context, _ int64) error {
			return s.process(ctx, message(t.records+t.sent.Add(1)))
		})
		return err
	})
	group.Go(func() error { return t.expireUntil(ctx, finished, s) })
	err = group.Wait()
	return done, err
}

func (t *traffic) expireUntil(ctx context.Context, finished <-chan struct{}, s store) error {
	tick := time.NewTicker(expiryInterval)
	defer tick.Stop()
	for {
		select {
		case <-finished:
			return nil
		case <-tick.C:
		}
		ctx, cancel := context.WithTimeout(ctx, stallTimeout)
		err := s.expireBefore(ctx, t.expiryTarget())
		cancel()
		if err != nil {
			return err
		}
	}
}
