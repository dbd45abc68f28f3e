// Package clienttest tests that message handling is idempotent by simulating duplicate and
// concurrent deliveries.
package clienttest

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvonce/kvonce/client"
)

const (
	// timeout is the maximum time to wait for a message to be acknowledged.
	timeout = 30 * time.Second
	// maxDelay caps the redelivery delay that a handler requests.
	maxDelay = 20 * time.Millisecond
)

// Handle processes one delivery, typically by calling [client.Consumer.Handle]. It must respond
// through the message's Delivery field, which [Twice] replaces with a fake.
type Handle func(context.Context, client.Message) (client.Receipt, error)

// Twice delivers each message twice concurrently. Once both deliveries are acknowledged, it
// delivers the message twice more. If the handler requests a retry, the message is redelivered
// within 20 ms. Twice returns each message's last receipt.
//
// The test fails if a message is dead-lettered, is not acknowledged within 30 s, is processed more
// than once, or returns different results. The caller must check that side effects happened once.
func Twice(t testing.TB, handle Handle, messages ...client.Message) []client.Receipt {
	t.Helper()
	last := make([]client.Receipt, len(messages))
	for i, m := range messages {
		all := deliverConcurrently(t, handle, m)
		if acknowledged(all) {
			all = append(all, deliverConcurrently(t, handle, m)...)
		}
		if acknowledged(all) { // If a delivery was not acknowledged, the deliver function has already failed the test.
			check(t, m.Key, all)
		}
		last[i] = all[len(all)-1].receipt
	}
	return last
}

// deliveryResult is the final result of delivering a message.
type deliveryResult struct {
	receipt client.Receipt
	err     error
	acked   bool
}

func acknowledged(all []deliveryResult) bool {
	return !slices.ContainsFunc(all, func(d deliveryResult) bool { return !d.acked })
}

// deliverConcurrently delivers m twice in parallel and returns both results.
func deliverConcurrently(t testing.TB, handle Handle, m client.Message) []deliveryResult {
	t.Helper()
	both := make([]deliveryResult, 2)
	var deliveries sync.WaitGroup
	for i := range both {
		deliveries.Go(func() { both[i] = deliver(t, handle, m) })
	}
	deliveries.Wait()
	return both
}

func check(t testing.TB, key string, all []deliveryResult) {
	t.Helper()
	processed, first := 0, all[0].receipt.Result
	for _, d := range all {
		if !d.receipt.Duplicate && d.err == nil { // stale messages are acknowledged but not processed
			processed++
		}
		if !bytes.Equal(d.receipt.Result, first) {
			t.Errorf("message %q returned different results: %q and %q", key, first, d.receipt.Result)
		}
	}
	if processed > 1 {
		t.Errorf("message %q was processed %d times", key, processed)
	}
}

// deliver redelivers m until it is acknowledged. It fails the test if that does not happen.
func deliver(t testing.TB, handle Handle, m client.Message) deliveryResult {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	for {
		d := &delivery{delay: maxDelay}
		m.Delivery = d
		r, err := handle(ctx, m)
		switch {
		case d.acked:
			return deliveryResult{r, err, true}
		case d.dead != nil:
			t.Errorf("message %q was dead-lettered: %v", m.Key, d.dead)
			return deliveryResult{receipt: r}
		case misconfigured(err):
			t.Errorf("message %q cannot be handled: %v", m.Key, err)
			return deliveryResult{receipt: r}
		}
		select {
		case <-time.After(min(d.delay, maxDelay)):
		case <-ctx.Done():
			if err == nil {
				err = errNeverAcked
			}
			t.Errorf("message %q was not acknowledged: %v", m.Key, err)
			return deliveryResult{receipt: r}
		}
	}
}

// misconfigured reports whether err means that the consumer's options or transaction are invalid,
// according to either the cluster or the client. Redelivery cannot fix such an error.
func misconfigured(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok && e.Is(client.ErrInvalid)
}

var errNeverAcked = errors.New("Delivery.Ack was never called; call it or use Consumer.Handle")

// delivery is a fake client.Delivery that records how the handler responded.
type delivery struct {
	acked bool
	delay time.Duration
	dead  error
}

func (d *delivery) Ack() error                      { d.acked = true; return nil }
func (d *delivery) Retry(after time.Duration) error { d.delay = after; return nil }
func (d *delivery) DeadLetter(reason error) error   { d.dead = reason; return nil }
