package adapter

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/sys/backoff"
)

const (
	// MaxSenders limits the concurrent requests of one action.
	MaxSenders = 16
	// linger limits how long a partial batch waits for a slow request.
	linger = 100 * time.Millisecond
	// batchTimeout lets a retry replace a request that hangs.
	batchTimeout = 10 * time.Second
	// MaxBacklog is the number of unfinished entries at which the source stops receiving. It is
	// below the number of calls that Run makes at once, because the batcher sees only those calls.
	MaxBacklog = 100
)

// batchBackoff is short because the quota renews every second, and a message is redelivered if its
// retries outlast the visibility timeout.
var batchBackoff = backoff.New(50*time.Millisecond, 500*time.Millisecond)

// entry is one message's part of a batch request.
type entry[T any] struct {
	ctx     context.Context
	item    T
	result  chan error
	failure atomic.Pointer[error] // the last failure that is being retried
}

// BatchRequest sends one request. Unless the whole request fails, it returns a result for each item.
type BatchRequest[T any] func(ctx context.Context, items []T) (results []error, err error)

// Batcher combines concurrent calls of one action into batch requests, because quotas and bills count
// requests. A call is sent at once if no request is in flight, so batches form only under load.
type Batcher[T any] struct {
	request     BatchRequest[T]
	size        int
	isPermanent func(error) bool
	backlog     atomic.Int64    // unfinished calls
	retrying    atomic.Int64    // senders whose last request failed, even in part
	ctx         context.Context // done when the batcher is closed
	cancel      context.CancelFunc
	running     sync.WaitGroup

	mu      sync.Mutex
	waiting []*entry[T]
	senders int
}

// NewBatcher returns a batcher whose requests have at most size items.
func NewBatcher[T any](request BatchRequest[T], size int, isPermanent func(error) bool) *Batcher[T] {
	b := &Batcher[T]{request: request, size: size, isPermanent: isPermanent}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	return b
}

// Do performs the action for one message. It retries until ctx is done, unless the failure is
// permanent or matches [ErrNotHeld].
func (b *Batcher[T]) Do(ctx context.Context, item T) error {
	b.backlog.Add(1)
	defer b.backlog.Add(-1)
	e := &entry[T]{ctx: ctx, item: item, result: make(chan error, 1)}
	b.mu.Lock()
	b.waiting = append(b.waiting, e)
	if b.senders == 0 || len(b.waiting) >= b.size {
		b.startSender()
	}
	b.mu.Unlock()
	for lingered := time.After(linger); ; {
		select {
		case err := <-e.result:
			return err
		case <-lingered:
			b.mu.Lock()
			if slices.Contains(b.waiting, e) {
				b.startSender()
			}
			b.mu.Unlock()
		case <-ctx.Done():
			if failure := e.failure.Load(); failure != nil {
				return errors.Join(ctx.Err(), *failure)
			}
			return ctx.Err()
		}
	}
}

// startSender requires b.mu.
func (b *Batcher[T]) startSender() {
	if b.senders < MaxSenders {
		b.senders++
		batch := b.fill(nil)
		b.running.Go(func() { b.send(batch) })
	}
}

// fill drops the entries whose callers have returned, and adds waiting ones. It requires b.mu.
func (b *Batcher[T]) fill(batch []*entry[T]) []*entry[T] {
	abandoned := func(e *entry[T]) bool { return e.ctx.Err() != nil }
	batch, b.waiting = slices.DeleteFunc(batch, abandoned), slices.DeleteFunc(b.waiting, abandoned)
	n := min(len(b.waiting), b.size-len(batch))
	batch = append(batch, b.waiting[:n]...)
	b.waiting = slices.Delete(b.waiting, 0, n)
	return batch
}

// send sends batches for as long as there is work for it.
func (b *Batcher[T]) send(batch []*entry[T]) {
	for more := true; more; {
		if failed := b.attempt(batch); len(failed) > 0 {
			b.retry(failed)
		}
		b.mu.Lock()
		batch = nil
		// Only the last sender starts a partial batch.
		if b.senders == 1 || len(b.waiting) >= b.size {
			batch = b.fill(nil)
		}
		if more = len(batch) > 0; !more {
			b.senders--
		}
		b.mu.Unlock()
	}
}

// retry repeats a request until no entry fails. Failed entries stay together and are joined by new
// ones, so batches become fuller when the broker throttles them.
func (b *Batcher[T]) retry(batch []*entry[T]) {
	b.retrying.Add(1)
	defer b.retrying.Add(-1)
	for failures := 0; len(batch) > 0; failures++ {
		select {
		case <-time.After(batchBackoff.Delay(failures)):
		case <-b.ctx.Done():
			return
		}
		b.mu.Lock()
		batch = b.fill(batch)
		b.mu.Unlock()
		batch = b.attempt(batch)
	}
}

// attempt sends one request, and returns the entries that must be retried.
func (b *Batcher[T]) attempt(batch []*entry[T]) (retry []*entry[T]) {
	if len(batch) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(b.ctx, batchTimeout)
	defer cancel()
	items := make([]T, len(batch))
	for i, e := range batch {
		items[i] = e.item
	}
	results, requestErr := b.request(ctx, items)
	for i, e := range batch {
		err := requestErr
		if err == nil {
			err = results[i]
		}
		if err == nil || b.isPermanent(err) || errors.Is(err, ErrNotHeld) {
			e.result <- err
			continue
		}
		e.failure.Store(&err)
		retry = append(retry, e)
	}
	return retry
}

// Congested reports whether calls are falling behind. A single retry counts, because new
// messages could take the quota from it every time.
func (b *Batcher[T]) Congested() bool { return b.retrying.Load() > 0 || b.backlog.Load() >= MaxBacklog }

// Close cancels the requests whose callers have already returned.
func (b *Batcher[T]) Close() {
	b.cancel()
	b.running.Wait()
}
