package payment

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// startRaces starts payments in which consumers race with each other, with lease expiry, and with
// the expiry of the bank's idempotency keys. Close waits for these payments to finish.
func (q *Queue) startRaces(ctx context.Context) {
	for _, way := range []string{leased, atBank} {
		q.racing.Go(func() error { return q.raceExpiredLease(ctx, q.newPayment(way), complete) })
		q.racing.Go(func() error { return q.raceExpiredLease(ctx, q.newPayment(way), abandon) })
	}
	for range 3 {
		q.racing.Go(func() error { return q.raceDuplicates(ctx, q.newPayment(atOnce)) })
	}
	q.racing.Go(func() error { return q.raceKeyExpiry(ctx, q.newPayment(atBank)) })
}

// raceExpiredLease pauses a consumer at a step until its lease has expired and a second consumer
// has taken over the payment. The first consumer is then resumed ahead of the second.
func (q *Queue) raceExpiredLease(ctx context.Context, m message, holdAt string) error {
	slow := m
	slow.Closed = holdAt == abandon
	var second errgroup.Group
	firstDone := make(chan struct{})
	limited, cancel := context.WithTimeout(ctx, 2*settleTimeout) // allow time for both consumers
	defer cancel()
	_, err := q.deliver(limited, slow, func(_ *worker, step string) {
		if step != holdAt {
			return
		}
		waiting, arrived := context.WithCancel(ctx)
		second.Go(func() error {
			defer arrived()
			return q.settle(ctx, m, func(_ *worker, step string) {
				if step == complete {
					arrived()
					<-firstDone
				}
			})
		})
		<-waiting.Done()
	})
	close(firstDone)
	return errors.Join(err, second.Wait())
}

// raceDuplicates delivers a payment to two consumers simultaneously.
func (q *Queue) raceDuplicates(ctx context.Context, m message) error {
	var both sync.WaitGroup
	both.Add(2)
	var group errgroup.Group
	for range 2 {
		arrive := sync.OnceFunc(both.Done)
		group.Go(func() error {
			defer arrive()
			return q.settle(ctx, m, func(_ *worker, step string) {
				if step == complete {
					arrive()
					both.Wait()
				}
			})
		})
	}
	return group.Wait()
}

// raceKeyExpiry kills every consumer right after it charges the customer, until the bank's
// idempotency key has expired.
func (q *Queue) raceKeyExpiry(ctx context.Context, m message) error {
	end := time.Now().Add(idempotencyWindow + 3*lease)
	return q.settle(ctx, m, func(w *worker, step string) {
		if step == complete && time.Now().Before(end) {
			w.kill()
		}
	})
}
