package kvsqs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	// renewalInterval is how often a replay looks for held copies that are about to reappear.
	renewalInterval = 5 * time.Second
	// holdPerCopy lengthens the timeout with the number of held copies, so that renewals need only
	// about 500 entries per second.
	holdPerCopy = 2 * time.Millisecond
)

// heldCopy is a dead letter that a replay keeps hidden, so that SQS returns the other ones.
type heldCopy struct {
	id      string
	receipt *string
	until   time.Time
}

// heldSet holds dead letters without their contents. Its size is bounded by SQS's limit on messages
// in flight.
type heldSet struct {
	receiver *receiver
	renewed  time.Time

	mu     sync.Mutex
	copies map[string]heldCopy // by message ID
}

func (h *heldSet) add(copies ...heldCopy) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range copies {
		h.copies[c.id] = c
	}
}

func (h *heldSet) remove(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.copies, id)
}

func (h *heldSet) size() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.copies)
}

// sizeWith counts the copies that are held or have one of the given message IDs.
func (h *heldSet) sizeWith(ids map[string]bool) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := len(ids)
	for id := range h.copies {
		if !ids[id] {
			n++
		}
	}
	return n
}

// take removes and returns the copies that reappear within d.
func (h *heldSet) take(d time.Duration) (taken []heldCopy) {
	h.mu.Lock()
	defer h.mu.Unlock()
	deadline := time.Now().Add(d)
	maps.DeleteFunc(h.copies, func(_ string, c heldCopy) bool {
		due := c.until.Before(deadline)
		if due {
			taken = append(taken, c)
		}
		return due
	})
	return taken
}

// renew extends the timeouts that are about to expire. A copy that reappears nevertheless is
// received and held again, so only a permanent failure is an error.
func (h *heldSet) renew(ctx context.Context) error {
	if time.Since(h.renewed) < renewalInterval {
		return nil
	}
	h.renewed = time.Now()
	timeout := (h.receiver.visibility + time.Duration(h.size())*holdPerCopy).Truncate(time.Second)
	due := h.take(h.receiver.visibility / 2)
	until := time.Now().Add(timeout)
	for i, err := range h.setVisibility(ctx, due, timeout) {
		if err == nil {
			due[i].until = until
		}
		if isPermanent(err) {
			return fmt.Errorf("kvsqs: hide dead letters in queue %q: %w", h.receiver.url, err)
		}
		if !errors.Is(err, adapter.ErrNotHeld) {
			h.add(due[i])
		}
	}
	return nil
}

// release makes copies visible. It keeps those for which that fails, for another attempt.
func (h *heldSet) release(ctx context.Context, copies []heldCopy) (failure error) {
	for i, err := range h.setVisibility(ctx, copies, 0) {
		if err != nil && !errors.Is(err, adapter.ErrNotHeld) {
			h.add(copies[i])
			failure = fmt.Errorf("kvsqs: some dead letters in queue %q stay hidden until their visibility timeout: %w",
				h.receiver.url, err)
		}
	}
	return failure
}

func (h *heldSet) releaseAll(ctx context.Context) error { return h.release(ctx, h.take(maxHold)) }

// setVisibility returns the result for each copy. It gives up when a call reaches its timeout.
func (h *heldSet) setVisibility(ctx context.Context, copies []heldCopy, timeout time.Duration) []error {
	results := make([]error, 0, len(copies))
	for chunk := range slices.Chunk(copies, adapter.MaxSenders*maxBatchSize) {
		call, cancel := context.WithTimeout(ctx, h.receiver.visibility)
		errs := make([]error, len(chunk))
		var calls sync.WaitGroup
		for i, c := range chunk {
			calls.Go(func() { errs[i] = h.receiver.visibilityChanges.Do(call, visibilityChange{c.receipt, timeout}) })
		}
		calls.Wait()
		results = append(results, errs...)
		err := call.Err()
		cancel()
		if err != nil {
			return append(results, slices.Repeat([]error{err}, len(copies)-len(results))...)
		}
	}
	return results
}
