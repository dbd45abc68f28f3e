package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"
)

const (
	// brokerShutdownTimeout limits the final Ack and Release calls at shutdown. Source.Close gets a
	// separate timeout of the same length.
	brokerShutdownTimeout = 5 * time.Second
	// minBrokerCalls is the minimum concurrency limit for each kind of broker call. At a latency of
	// 100 ms, it lets Run send heartbeats for 10,000 pending messages every 8 seconds.
	minBrokerCalls = 128
)

// Run consumes messages from source until ctx is cancelled. It acknowledges a message only when the
// inbox has recorded it, or when the broker has confirmed a copy in the dead-letter target.
//
// As with [Consumer.Handle], h also runs for duplicates by default, and must have no side effects
// unless the consumer uses [WithExternal]. It must not modify the message's body. Handlers run
// concurrently, but messages with the same [Envelope.OrderKey] or [Message.Entity] run one at a
// time, in the order in which this call received them.
//
// Run retries a failed message in process, with backoff, and sends heartbeats so that the broker
// does not redeliver it. A message is dead-lettered if it is invalid, conflicting, permanently
// rejected or uncertain, or if it reaches the limit of [WithMaxAttempts].
//
// When ctx is cancelled, Run stops receiving and returns the waiting messages to the broker. It
// cancels handlers that outlast [WithDrainTimeout], waits for them to return, closes source and
// returns nil. A configuration or permission error, or a permanent failure of source, causes the
// same shutdown and is returned. Outages of the cluster or the broker do not stop Run.
func (c *Consumer) Run(ctx context.Context, source Source, h Handler, options ...RunOption) error {
	config, err := newRunConfig(options)
	if err != nil {
		return err
	}
	if source == nil || h == nil {
		return invalidOption("run", "the source and the handler must not be nil")
	}
	consumer, err := c.forRun(ctx)
	if err != nil {
		return unlessCancelled(ctx, err)
	}
	r := newRunner(c.name, config, c.client.config.log, func(m Message, interrupts ...context.Context) attemptFunc {
		t := consumer.newTask(m)
		t.interrupts = interrupts
		return func(ctx context.Context) disposition { return t.attempt(ctx, h) }
	})
	return r.run(ctx, source)
}

// attemptFunc makes the next attempt to process one message.
type attemptFunc func(context.Context) disposition

// attemptFactory returns the attemptFunc for m. That function starts no handler once any context in
// interrupts is done.
type attemptFactory func(m Message, interrupts ...context.Context) attemptFunc

// runner is the state of one Run call. The calling goroutine receives messages from the source.
// Each message gets its own goroutine once it reaches the front of its ordering queues. A message
// holds a handler slot only during an attempt.
type runner struct {
	consumer    string
	config      runConfig
	log         *throttledLog
	attemptsFor attemptFactory

	pending  *pendingSet
	pool     *goroutinePool
	messages sync.WaitGroup

	handlerSlots, retrySlots semaphore
	// Each kind of broker call has its own limit, so that a slow kind cannot block the others.
	settleSlots, deadLetterSlots, heartbeatSlots semaphore

	// Shutdown passes through these stages in order.
	active      context.Context // done when no new attempt may start
	receiveDone chan struct{}   // closed when the last Receive has returned
	handlerCtx  context.Context // done after the drain timeout
	brokerCtx   context.Context // done when Run no longer waits for the broker

	// fail starts the shutdown. Run returns the first error passed to fail, unless Run was
	// cancelled earlier.
	fail context.CancelCauseFunc
}

func newRunner(consumer string, config runConfig, log *slog.Logger, attemptsFor attemptFactory) *runner {
	brokerCalls := max(config.concurrency, minBrokerCalls)
	return &runner{
		consumer:        consumer,
		config:          config,
		log:             &throttledLog{logger: log.With("consumer", consumer)},
		attemptsFor:     attemptsFor,
		pending:         newPendingSet(config),
		pool:            newGoroutinePool(config.concurrency),
		handlerSlots:    make(semaphore, config.concurrency),
		retrySlots:      make(semaphore, (config.concurrency+1)/2),
		settleSlots:     make(semaphore, brokerCalls),
		deadLetterSlots: make(semaphore, brokerCalls),
		heartbeatSlots:  make(semaphore, brokerCalls),
		receiveDone:     make(chan struct{}),
	}
}

func (r *runner) run(ctx context.Context, source Source) error {
	err := source.Open(ctx, SourceConfig{
		Consumer: r.consumer, Concurrency: r.config.concurrency, MaxPending: r.config.maxPending, Logger: r.log.logger,
	})
	if err != nil {
		return unlessCancelled(ctx, sourceError("opening the source", err))
	}
	detached := context.WithoutCancel(ctx)
	var cancelHandlers, cancelBrokerCalls context.CancelFunc
	r.active, r.fail = context.WithCancelCause(ctx)
	r.handlerCtx, cancelHandlers = context.WithCancel(detached)
	r.brokerCtx, cancelBrokerCalls = context.WithCancel(detached)

	r.receive(source)
	failure := unlessCancelled(ctx, context.Cause(r.active))
	r.drain(cancelHandlers, cancelBrokerCalls)
	r.pool.close()

	closeCtx, cancel := context.WithTimeout(detached, brokerShutdownTimeout)
	defer cancel()
	if err := source.Close(closeCtx); err != nil {
		r.log.warn("failed to close the source; the broker may redeliver duplicates", "err", err)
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

// receive admits messages until the shutdown starts.
func (r *runner) receive(source Source) {
	defer close(r.receiveDone)
	for r.active.Err() == nil {
		limit, full := r.pending.demand()
		if full {
			r.log.warn("receiving is paused at the limit of WithMaxPending or WithMaxPendingBytes",
				"max_pending", r.config.maxPending, "max_pending_bytes", r.config.maxPendingBytes)
		}
		if limit == 0 {
			r.pending.waitForChange(r.active)
			continue
		}
		envelopes, err := source.Receive(r.active, limit)
		if err != nil {
			r.fail(sourceError("receiving from the source", err))
		}
		for _, envelope := range envelopes {
			r.admit(envelope)
		}
	}
}

// drain blocks until every message has been acknowledged or released.
func (r *runner) drain(cancelHandlers, cancelBrokerCalls context.CancelFunc) {
	settled := make(chan struct{})
	go func() {
		r.messages.Wait()
		close(settled)
	}()
	select {
	case <-settled:
	case <-time.After(r.config.drainTimeout):
		r.log.warn("drain timed out; cancelling the handlers and waiting for them to return",
			"timeout", r.config.drainTimeout, "handlers", len(r.handlerSlots))
	}
	cancelHandlers()
	// A cancelled handler may still succeed, so the timeout for broker calls starts only after the
	// last handler has returned.
	r.handlerSlots.acquireAll()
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

func (s semaphore) acquireAll() {
	for range cap(s) {
		s.acquire()
	}
}
