package engine

import (
	"container/heap"
	"time"
)

// resendQueue is a heap of calls that need another attempt. An unordered client resends each call
// when its own backoff has elapsed. An ordered client waits until all backoffs have elapsed and
// then resends in sequence order, because the cluster would reject writes that are out of order.
type resendQueue struct {
	ordered   bool
	notBefore time.Time // end of the latest backoff; ordered clients only
	// calls is the heap. For each element, calls[i].index == i. Driver.mu guards the queue.
	calls []*call
}

// Len implements heap.Interface.
func (q *resendQueue) Len() int { return len(q.calls) }

// Less orders calls by due time and then by sequence number. An ordered client uses only the
// sequence number.
func (q *resendQueue) Less(i, j int) bool {
	a, b := q.calls[i], q.calls[j]
	if !q.ordered && !a.due.Equal(b.due) {
		return a.due.Before(b.due)
	}
	return a.seq < b.seq
}

// Swap implements heap.Interface.
func (q *resendQueue) Swap(i, j int) {
	q.calls[i], q.calls[j] = q.calls[j], q.calls[i]
	q.calls[i].index = i
	q.calls[j].index = j
}

// Push implements heap.Interface.
func (q *resendQueue) Push(x any) {
	c := x.(*call)
	c.index = len(q.calls)
	q.calls = append(q.calls, c)
}

// Pop implements heap.Interface.
func (q *resendQueue) Pop() any {
	last := len(q.calls) - 1
	c := q.calls[last]
	q.calls[last] = nil
	q.calls = q.calls[:last]
	c.index = -1
	return c
}

// add queues a call to be sent at the due time, or reschedules it if it is already queued.
func (q *resendQueue) add(c *call, due time.Time) {
	c.due = due
	if q.ordered && due.After(q.notBefore) {
		q.notBefore = due
	}
	if c.index >= 0 {
		heap.Fix(q, c.index)
		return
	}
	heap.Push(q, c)
}

// remove removes a call from the queue, if it is queued.
func (q *resendQueue) remove(c *call) {
	if c.index >= 0 {
		heap.Remove(q, c.index)
	}
}

// head returns the next call to send and its due time, or nil if the queue is empty.
func (q *resendQueue) head() (*call, time.Time) {
	if len(q.calls) == 0 {
		return nil, time.Time{}
	}
	if q.ordered {
		return q.calls[0], q.notBefore
	}
	return q.calls[0], q.calls[0].due
}

// clearBackoff makes all calls due immediately, except those for which the cluster requested a
// delay.
func (q *resendQueue) clearBackoff() {
	q.notBefore = time.Time{}
	for _, c := range q.calls {
		if c.rejection.GetRetryAfterMs() == 0 {
			c.due = time.Time{}
		} else if q.ordered && c.due.After(q.notBefore) {
			q.notBefore = c.due
		}
	}
	heap.Init(q)
}
