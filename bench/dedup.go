package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	// redeliveryEvery makes every tenth delivery of a worker a duplicate of its previous one.
	redeliveryEvery = 10
	// lateRedeliveries is the number of old messages that are delivered again after a load.
	lateRedeliveries = 1000
	// accounts is the number of keys that the messages' effects overwrite.
	accounts = 10_000
)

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

func accountOf(n int64) string { return fmt.Sprintf("account/%08d", n%accounts) }

// effectOf returns what message n writes. Duplicates would write the effect of message 0.
func effectOf(n int64) []byte {
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, valueBytes), uint64(n)), value[8:]...)
}

func (m *messages) deliver(ctx context.Context, n int64, again bool) error {
	sum, writer := sha256.Sum256(binary.BigEndian.AppendUint64(nil, uint64(n))), n
	if again {
		writer = 0
	}
	duplicate, err := m.process(ctx, hex.EncodeToString(sum[:18]), accountOf(n), effectOf(writer))
	if err == nil && duplicate != again {
		err = fmt.Errorf("message %d: duplicate is %t, but should be %t", n, duplicate, again)
	}
	return err
}

// run delivers messages as fast as the load allows. Unlike other loads, it stops at the first error,
// because a retry could turn a wrong verdict into a right one.
func (m *messages) run(ctx context.Context, l load) (outcome, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	done, err := l.runPerWorker(ctx, func(int) harness.Request {
		var deliveries, n int64
		return func(ctx context.Context, _ int64) error {
			deliveries++
			again := deliveries%redeliveryEvery == 0
			if !again {
				n = m.sent.Add(1)
			}
			err := m.deliver(ctx, n, again)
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
		missing := (records - m.sent.Load()) * redeliveryEvery / (redeliveryEvery - 1)
		if _, err := m.run(ctx, load{inFlight: 1024, duration: 20 * time.Second, requests: missing + 1}); err != nil {
			return err
		}
		logf("  %d of %d records stored", min(m.sent.Load(), records), records)
	}
	return nil
}

// redeliverOld checks that messages from any earlier time are still duplicates, and have had their
// effect exactly once.
func (m *messages) redeliverOld(ctx context.Context) error {
	sent := m.sent.Load()
	if sent == 0 {
		return errors.New("no message was processed")
	}
	for range lateRedeliveries {
		n := 1 + rand.Int64N(sent)
		if err := m.deliver(ctx, n, true); err != nil {
			return err
		}
		content, err := m.read(ctx, accountOf(n))
		if err != nil {
			return err
		}
		// Any of the account's messages may have written last, because they run concurrently.
		if len(content) != valueBytes {
			return fmt.Errorf("message %d had no effect", n)
		} else if bytes.Equal(content, effectOf(0)) {
			return fmt.Errorf("a duplicate of message %d had an effect", n)
		}
	}
	return nil
}
