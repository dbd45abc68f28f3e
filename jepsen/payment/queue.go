package payment

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// settleTimeout is how long a payment may take, including all redeliveries.
	settleTimeout = 40 * time.Second
	// maxDelay caps the redelivery delay that a consumer can request.
	maxDelay = 200 * time.Millisecond
	// maxKillDelay is the longest delay before a consumer is killed in the middle of a step.
	maxKillDelay = 8 * time.Millisecond
)

// Queue redelivers each payment until a consumer acknowledges it, and then delivers it once more.
type Queue struct {
	recorder  *workload.Recorder
	client    *client.Client
	endpoints []string
	bank      *bank
	idle      chan *worker
	started   atomic.Int64

	mu       sync.Mutex
	messages []message
	racing   errgroup.Group // payments started by startRaces
}

// NewQueue creates a queue whose consumers connect to endpoints. The client c is used for operator
// actions.
func NewQueue(r *workload.Recorder, c *client.Client, endpoints []string) *Queue {
	return &Queue{recorder: r, client: c, endpoints: endpoints, idle: make(chan *worker, maxIdle),
		bank: &bank{recorder: r, firstSeen: map[string]time.Time{}, charged: map[string]bool{}}}
}

// newPayment creates a payment with a unique key.
func (q *Queue) newPayment(way string) message {
	q.mu.Lock()
	defer q.mu.Unlock()
	m := message{Way: way, Key: "order-" + strconv.Itoa(len(q.messages)+1) + "/payment"}
	q.messages = append(q.messages, m)
	return m
}

// settle delivers a payment until it is acknowledged.
func (q *Queue) settle(ctx context.Context, m message, s stepHook) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	for ctx.Err() == nil {
		decision, err := q.deliver(ctx, m, s)
		if err != nil || decision.Answer == acked {
			return err
		}
		if decision.Delay >= time.Minute { // only an uncertain payment gets such a long delay
			q.resolve(ctx, &m)
		}
		m.Closed = false // the bank is open for the next delivery
		select {
		case <-time.After(min(decision.Delay, maxDelay)):
		case <-ctx.Done():
		}
	}
	return nil // the final check detects unfinished payments
}

// resolve resolves an uncertain payment as an operator would, by checking the bank statement.
func (q *Queue) resolve(ctx context.Context, m *message) {
	op := history.Operation{ID: q.recorder.NextID(), Process: "operator", Kind: history.Resolve, Key: m.name(), Start: q.recorder.Now()}
	var err error
	if q.bank.wasCharged(m.name()) {
		_, err = q.client.Inbox().ResolveApplied(ctx, m.Way, m.Key, []byte("found at the bank"))
	} else {
		_, err = q.client.Inbox().ResolveNotApplied(ctx, m.Way, m.Key)
	}
	op.End, op.Outcome = q.recorder.Now(), history.Outcome(client.OutcomeOf(err).String())
	q.recorder.Operation(op)
}

// Close waits for all payments to finish. It then delivers each payment once more and records its
// final state.
func (q *Queue) Close(ctx context.Context) error {
	err := q.racing.Wait()
	// If the cluster is unavailable, the first timeout cancels the remaining work.
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(8)
	for _, m := range q.messages {
		group.Go(func() error {
			return errors.Join(q.settle(ctx, m, func(*worker, string) {}), q.recordFinalState(ctx, &m))
		})
	}
	err = errors.Join(err, group.Wait())
	close(q.idle)
	for w := range q.idle {
		w.stop()
	}
	return err
}

// recordFinalState records a payment's state in the inbox, and how often it took effect in the
// cluster.
func (q *Queue) recordFinalState(ctx context.Context, m *message) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	op := history.Operation{ID: q.recorder.NextID(), Process: "operator", Kind: history.Settled, Key: m.name(), Start: q.recorder.Now(), Outcome: history.Applied}
	record, err := q.client.Inbox().Message(ctx, m.Way, m.Key)
	if errors.Is(err, client.ErrNotFound) {
		op.Absent, err = true, nil
	}
	count, getErr := q.client.Get(ctx, m.name())
	if errors.Is(getErr, client.ErrNotFound) {
		count.Value, getErr = []byte("0"), nil
	}
	if err := errors.Join(err, getErr); err != nil {
		return fmt.Errorf("%s: %w", m.name(), err)
	}
	op.End, op.Code = q.recorder.Now(), string(record.State)
	op.Number, err = strconv.ParseInt(string(count.Value), 10, 64)
	q.recorder.Operation(op)
	return err
}
