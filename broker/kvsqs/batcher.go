package kvsqs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/kvonce/kvonce/internal/backoff"
)

const (
	// maxSenders limits the concurrent requests of one action.
	maxSenders = 16
	// linger limits how long a partial batch waits for a slow request.
	linger = 100 * time.Millisecond
	// batchTimeout lets a retry replace a request that hangs.
	batchTimeout = 10 * time.Second
	// maxBacklog is the number of unfinished entries at which the source stops receiving. It is
	// below the number of calls that Run makes at once, because the batcher sees only those calls.
	maxBacklog = 100
)

// batchBackoff is short because the quota renews every second, and a message is redelivered if its
// retries outlast the visibility timeout.
var batchBackoff = backoff.New(50*time.Millisecond, 500*time.Millisecond)

// entry is one message's part of a batch request.
type entry struct {
	ctx     context.Context
	receipt *string
	timeout time.Duration // the new visibility timeout, for that action only
	result  chan error
	failure atomic.Pointer[error] // the last failure that is being retried
}

// batchRequest sends one request. An entry's ID is its index.
type batchRequest func(context.Context, []*entry) (failed []types.BatchResultErrorEntry, err error)

// batcher combines concurrent calls of one SQS action into batch requests, because the quota of a
// FIFO queue counts requests. A call is sent at once if no request is in flight, so batches form
// only under load.
type batcher struct {
	request  batchRequest
	backlog  atomic.Int64    // unfinished calls
	retrying atomic.Int64    // senders whose last request failed, even in part
	ctx      context.Context // done when the batcher is closed
	cancel   context.CancelFunc
	running  sync.WaitGroup

	mu      sync.Mutex
	waiting []*entry
	senders int
}

func newBatcher(request batchRequest) *batcher {
	b := &batcher{request: request}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	return b
}

// do performs the action for one message. It retries transient failures until ctx is done.
func (b *batcher) do(ctx context.Context, receipt *string, timeout time.Duration) error {
	b.backlog.Add(1)
	defer b.backlog.Add(-1)
	e := &entry{ctx: ctx, receipt: receipt, timeout: timeout, result: make(chan error, 1)}
	b.mu.Lock()
	b.waiting = append(b.waiting, e)
	if b.senders == 0 || len(b.waiting) >= maxBatchSize {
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
func (b *batcher) startSender() {
	if b.senders < maxSenders {
		b.senders++
		batch := b.fill(nil)
		b.running.Go(func() { b.send(batch) })
	}
}

// fill drops the entries whose callers have returned, and adds waiting ones. It requires b.mu.
func (b *batcher) fill(batch []*entry) []*entry {
	abandoned := func(e *entry) bool { return e.ctx.Err() != nil }
	batch, b.waiting = slices.DeleteFunc(batch, abandoned), slices.DeleteFunc(b.waiting, abandoned)
	n := min(len(b.waiting), maxBatchSize-len(batch))
	batch = append(batch, b.waiting[:n]...)
	b.waiting = slices.Delete(b.waiting, 0, n)
	return batch
}

// send sends batches for as long as there is work for it.
func (b *batcher) send(batch []*entry) {
	for more := true; more; {
		if failed := b.attempt(batch); len(failed) > 0 {
			b.retry(failed)
		}
		b.mu.Lock()
		batch = nil
		// Only the last sender starts a partial batch.
		if b.senders == 1 || len(b.waiting) >= maxBatchSize {
			batch = b.fill(nil)
		}
		if more = len(batch) > 0; !more {
			b.senders--
		}
		b.mu.Unlock()
	}
}

// retry repeats a request until no entry fails. Failed entries stay together and are joined by new
// ones, so batches become fuller when SQS throttles them.
func (b *batcher) retry(batch []*entry) {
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
func (b *batcher) attempt(batch []*entry) (retry []*entry) {
	if len(batch) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(b.ctx, batchTimeout)
	defer cancel()
	failed, requestErr := b.request(ctx, batch)
	for i, e := range batch {
		err := requestErr
		if err == nil {
			err = entryError(failed, strconv.Itoa(i))
		}
		if err == nil || isPermanent(err) || errors.Is(err, errNotHeld) {
			e.result <- err
			continue
		}
		e.failure.Store(&err)
		retry = append(retry, e)
	}
	return retry
}

// errNotHeld marks an entry that SQS rejects, because its receipt handle is no longer valid.
var errNotHeld = errors.New("the message is no longer held")

// entryError returns the failure of one entry. A batch request succeeds even if its entries fail.
func entryError(failed []types.BatchResultErrorEntry, id string) error {
	i := slices.IndexFunc(failed, func(f types.BatchResultErrorEntry) bool { return aws.ToString(f.Id) == id })
	if i < 0 {
		return nil
	}
	err := &smithy.GenericAPIError{Code: aws.ToString(failed[i].Code), Message: aws.ToString(failed[i].Message)}
	if failed[i].SenderFault && !isPermanent(err) && !strings.Contains(err.Code, "Throttl") {
		return fmt.Errorf("%w: %w", errNotHeld, err)
	}
	return err
}

// congested reports whether calls are falling behind. A single retry counts, because new
// messages could take the quota from it every time.
func (b *batcher) congested() bool { return b.retrying.Load() > 0 || b.backlog.Load() >= maxBacklog }

// close cancels the requests whose callers have already returned.
func (b *batcher) close() {
	b.cancel()
	b.running.Wait()
}
