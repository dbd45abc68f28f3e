package integration

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
)

// queue is a broker in memory. It never redelivers, so a test sees everything that the worker did.
type queue struct {
	waiting chan client.Envelope
	finite  bool
	// redelivered marks the messages that are published from now on.
	redelivered bool
	// age is the age of the dead letters.
	age time.Duration
	// reason is why the messages that are published from now on were dead-lettered.
	reason string

	mu                         sync.Mutex
	published, acked, released int
	dead                       []deadLetter
}

type deadLetter struct {
	client.Message
	reason error
}

func newQueue(messages ...client.Message) *queue {
	q := &queue{waiting: make(chan client.Envelope, max(1000, len(messages)))}
	q.publish(messages...)
	return q
}

func (q *queue) publish(messages ...client.Message) {
	for _, m := range messages {
		q.publishEnvelope(client.Envelope{Message: m})
	}
}

func (q *queue) publishEnvelope(e client.Envelope) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.published++
	e.Settler, e.Redelivered = delivery{q, e.Message}, q.redelivered
	e.Copy = client.DeadLetterCopy{Consumer: consumer, Reason: q.reason, Time: time.Now().Add(-q.age)}
	q.waiting <- e
}

func (q *queue) drained() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.acked == q.published
}

// wait returns when every message has been acknowledged.
func (q *queue) wait(ctx context.Context) error {
	for !q.drained() && ctx.Err() == nil {
		time.Sleep(2 * time.Millisecond)
	}
	return ctx.Err()
}

func (q *queue) deadLetters() []deadLetter {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.dead)
}

func (q *queue) Open(context.Context, client.SourceConfig) error { return nil }
func (q *queue) Close(context.Context) error                     { return nil }

func (q *queue) Receive(ctx context.Context, _ int) ([]client.Envelope, error) {
	if q.finite && len(q.waiting) == 0 {
		return nil, io.EOF
	}
	select {
	case e := <-q.waiting:
		return []client.Envelope{e}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (q *queue) DeadLetters() client.Source {
	letters := newQueue()
	letters.finite, letters.age = true, q.age
	for _, d := range q.deadLetters() {
		letters.reason = fmt.Sprint(d.reason)
		letters.publish(d.Message)
	}
	return letters
}

type delivery struct {
	q *queue
	m client.Message
}

func (d delivery) record(change func()) error {
	d.q.mu.Lock()
	defer d.q.mu.Unlock()
	change()
	return nil
}

func (d delivery) Heartbeat(context.Context) error { return nil }
func (d delivery) Ack(context.Context) error       { return d.record(func() { d.q.acked++ }) }
func (d delivery) Release(context.Context) error   { return d.record(func() { d.q.released++ }) }

func (d delivery) DeadLetter(_ context.Context, reason error) error {
	return d.record(func() { d.q.dead = append(d.q.dead, deadLetter{d.m, reason}) })
}
