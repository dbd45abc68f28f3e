package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

const (
	// brokerShutdownTimeout limits the final Ack and Release calls at shutdown. Source.Close gets a
	// separate timeout of the same length.
	brokerShutdownTimeout = 5 * time.Second
	// minBrokerCalls is the minimum concurrency limit for each kind of broker call. At a latency of
	// 100 ms, it lets Run send heartbeats for 10,000 pending messages every 8 seconds.
	minBrokerCalls = 128
)

// errSourceEnded is returned by a source that has no more messages, and is not a failure.
var errSourceEnded = errors.New("the source has ended")

// Run consumes messages from source until ctx is cancelled. Applications call it through the Run
// method of client.Consumer or sqlinbox.Inbox, which supplies the store.
//
// Run acknowledges a message only when the store has recorded it, or when the broker has confirmed
// a copy in the dead-letter target. Handlers run concurrently, but messages with the same
// [Envelope.OrderKey] or [Message.Entity] run one at a time, in the order in which this call
// received them.
//
// Run retries a failed message in process, with backoff, and sends heartbeats so that the broker
// does not redeliver it. A message is dead-lettered if it is invalid, conflicting, permanently
// rejected or uncertain, or if it reaches its attempt limit or the limit of [WithMaxCrashes]. To
// keep an outage from using up the attempts, see [RetryLater] and [WithBreaker].
//
// When ctx is cancelled, Run stops receiving and returns the waiting messages to the broker. It
// cancels handlers that outlast [WithDrainTimeout], waits for them to return, closes source and
// returns nil. A configuration or permission error, or a permanent failure of source, causes the
// same shutdown and is returned. Outages of the store or the broker do not stop Run.
func Run(ctx context.Context, s Store, source Source, options ...RunOption) error {
	config, err := newRunConfig(options)
	if err != nil {
		return err
	}
	if source == nil || s.NewTask == nil {
		return invalidOption("run", "the source and Store.NewTask must not be nil")
	}
	if err := s.check(ctx); err != nil {
		return unlessCancelled(ctx, err)
	}
	return newRunner(s, config).run(ctx, source)
}

// runner is the state of one Run call. The calling goroutine receives messages from the source.
// Each message gets its own goroutine once it reaches the front of its ordering queues. A message
// holds a handler slot only during an attempt.
type runner struct {
	store   Store
	config  runConfig
	log     *logthrottle.Logger
	breaker *breaker
	// process attempts a message until it is finished, and reports whether to acknowledge it.
	process func(*pendingMessage) bool

	pending  *pendingSet
	pool     *goroutinePool
	messages sync.WaitGroup

	handlers   *handlerSlots
	retrySlots semaphore
	// Each kind of broker call has its own limit, so that a slow kind cannot block the others.
	settleSlots, deadLetterSlots, heartbeatSlots semaphore

	settleTimeout sharedTimeout

	// Shutdown passes through these stages in order.
	active      context.Context // done when no new attempt may start
	receiveDone chan struct{}   // closed when the last Receive has returned
	handlerCtx  context.Context // done after the drain timeout
	brokerCtx   context.Context // done when Run no longer waits for the broker

	// fail starts the shutdown. Run returns the first error passed to fail, unless Run was
	// cancelled earlier.
	fail context.CancelCauseFunc
}

func newRunner(s Store, config runConfig) *runner {
	brokerCalls := max(config.concurrency, minBrokerCalls)
	log := &logthrottle.Logger{Unthrottled: cmp.Or(s.Logger, slog.Default()).With("consumer", s.Consumer)}
	r := &runner{
		store:           s,
		config:          config,
		log:             log,
		breaker:         newBreaker(config.maxOpen(s.ExplicitAttemptLimit), log),
		pending:         newPendingSet(config),
		pool:            newGoroutinePool(config.concurrency),
		handlers:        newHandlerSlots(config.concurrency),
		retrySlots:      make(semaphore, (config.concurrency+1)/2),
		settleSlots:     make(semaphore, brokerCalls),
		deadLetterSlots: make(semaphore, brokerCalls),
		heartbeatSlots:  make(semaphore, brokerCalls),
		receiveDone:     make(chan struct{}),
	}
	r.process = r.applyOrDeadLetter
	return r
}

func (r *runner) run(ctx context.Context, source Source) error {
	err := source.Open(ctx, SourceConfig{
		Consumer: r.store.Consumer, Concurrency: r.config.concurrency, Logger: r.log.Unthrottled,
		MaxPending: r.config.maxPending, MaxPendingBytes: r.config.maxPendingBytes,
	})
	if err != nil {
		return unlessCancelled(ctx, sourceError("opening the source", err))
	}
	detached := context.WithoutCancel(ctx)
	var cancelHandlers, cancelBrokerCalls context.CancelFunc
	r.active, r.fail = context.WithCancelCause(ctx)
	r.handlerCtx, cancelHandlers = context.WithCancel(detached)
	r.brokerCtx, cancelBrokerCalls = context.WithCancel(detached)

	r.config.monitor.attach(r)
	defer r.config.monitor.attach(nil)
	r.receive(source)
	settled := make(chan struct{})
	go func() {
		r.messages.Wait()
		close(settled)
	}()
	select {
	case <-settled:
	case <-r.active.Done():
	}
	failure := unlessCancelled(ctx, context.Cause(r.active))
	r.fail(nil)
	r.drain(settled, cancelHandlers, cancelBrokerCalls)
	r.pool.close()
	r.breaker.probing.Wait()

	closeCtx, cancel := context.WithTimeout(detached, brokerShutdownTimeout)
	defer cancel()
	if err := source.Close(closeCtx); err != nil {
		r.log.Warn("failed to close the source; the broker may redeliver duplicates", "err", err)
	}
	return failure
}

// sourceError adds a code and an outcome to an error from a Source, unless the error already has
// them.
func sourceError(step string, err error) error {
	if _, ok := errors.AsType[*Error](err); ok {
		return fmt.Errorf("run: %s: %w", step, err)
	}
	return &Error{Op: "run", Code: CodeUnavailable, Outcome: NotApplied, Message: step, Cause: err}
}

func unlessCancelled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// receive admits messages until the shutdown starts or the source ends.
func (r *runner) receive(source Source) {
	defer close(r.receiveDone)
	for r.active.Err() == nil {
		limit, full := r.pending.demand()
		if full {
			r.log.Warn("receiving is paused at the limit of WithMaxPending or WithMaxPendingBytes",
				"max_pending", r.config.maxPending, "max_pending_bytes", r.config.maxPendingBytes)
		}
		if limit == 0 {
			r.pending.waitForChange(r.active)
			continue
		}
		envelopes, err := source.Receive(r.active, limit)
		ended := err == errSourceEnded
		if err != nil && !ended {
			r.fail(sourceError("receiving from the source", err))
		}
		for _, p := range r.hold(envelopes) {
			r.awaitKey(p)
			r.admit(p)
		}
		if ended {
			return
		}
	}
}

// drain blocks until every message has been acknowledged or released.
func (r *runner) drain(settled <-chan struct{}, cancelHandlers, cancelBrokerCalls context.CancelFunc) {
	select {
	case <-settled:
	case <-time.After(r.config.drainTimeout):
		r.log.Warn("drain timed out; cancelling the handlers and waiting for them to return", "timeout", r.config.drainTimeout)
	}
	cancelHandlers()
	// A cancelled handler may still succeed, so the timeout for broker calls starts only after the
	// last handler has returned.
	r.handlers.close()
	select {
	case <-settled:
	case <-time.After(brokerShutdownTimeout):
	}
	cancelBrokerCalls()
	<-settled
}

// semaphore limits concurrency to its capacity. Sending acquires a slot.
type semaphore chan struct{}

func (s semaphore) acquire() { s <- struct{}{} }
func (s semaphore) release() { <-s }
