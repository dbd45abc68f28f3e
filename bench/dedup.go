package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// lateRedeliveries is the number of old messages that are delivered again after a load.
const lateRedeliveries = 1000

// processor is a running system that does the job.
type processor interface {
	// process records a message's key and writes content to the account, in one durable, replicated
	// step. It does neither if the key is already recorded, and reports that.
	process(ctx context.Context, key, account string, content []byte) (duplicate bool, err error)
	// read returns an account's content.
	read(ctx context.Context, account string) ([]byte, error)
}

// messages delivers numbered messages to one system, and checks every verdict.
type messages struct {
	processor
	sent atomic.Int64 // the number of distinct messages
}

// run delivers one message per request.
func (m *messages) run(ctx context.Context, l load) (outcome, error) {
	return m.runWith(ctx, l, workload.Singly(m.process), 1)
}

// runWith delivers size messages per request, as fast as the load allows. Unlike other loads, it
// stops at the first error, because a retry could turn a wrong verdict into a right one.
func (m *messages) runWith(ctx context.Context, l load, send workload.Sender, size int) (outcome, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	done, err := l.runPerWorker(ctx, func(int) harness.Request {
		stream := workload.Stream{Distinct: &m.sent}
		return func(ctx context.Context, _ int64) error {
			err := send.Deliver(ctx, stream.Next(size)...)
			if err != nil {
				fail(err)
			}
			return err
		}
	})
	if cause := context.Cause(ctx); cause != nil {
		return done, cause
	}
	return done, err
}

// fill delivers messages until the system has stored the given number.
func (m *messages) fill(ctx context.Context, records int64) error {
	for m.sent.Load() < records {
		missing := (records - m.sent.Load()) * workload.RedeliveryEvery / (workload.RedeliveryEvery - 1)
		if _, err := m.run(ctx, load{inFlight: 1024, duration: 20 * time.Second, requests: missing + 1}); err != nil {
			return err
		}
		logf("  %d of %d records stored", min(m.sent.Load(), records), records)
	}
	return nil
}

// redeliverOld checks that messages from any earlier time are still duplicates, and change
// nothing.
func (m *messages) redeliverOld(ctx context.Context, count int) error {
	sent := m.sent.Load()
	if sent == 0 {
		return errors.New("no message was processed")
	}
	for range count {
		n := 1 + rand.Int64N(sent)
		d := workload.Delivery{N: n, Again: true}
		if err := workload.Singly(m.process).Deliver(ctx, d); err != nil {
			return err
		}
		content, err := m.read(ctx, d.Account())
		if err != nil {
			return err
		}
		// Any of the account's messages may have written last, because they run concurrently.
		if len(content) != valueBytes {
			return fmt.Errorf("message %d had no effect", n)
		} else if bytes.Equal(content, d.Content()) {
			return fmt.Errorf("a duplicate of message %d had an effect", n)
		}
	}
	return nil
}
