package client

import (
	"cmp"
	"container/list"
	"slices"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Calls are normally sent oldest first, as soon as they fit. Under overload, the cluster would then
// work only on calls whose callers have left. So once responses begin to be late, the engine
// sends the newest call first, and only if it can finish in time. The others expire unsent.
//
// This file only chooses among unsent calls, which have no sequence number and no journal record.

const (
	// minInFlight calls are sent whatever their deadlines are, so the latency is always measured again.
	minInFlight = 4
	// latencyHeadroom is how many times its expected latency a call must have left.
	latencyHeadroom = 2
	// A client is distant if its timeout is shorter than distantRoundTrips round trips.
	distantRoundTrips = 3
	// futileTimeouts is how many timeouts shedding gets to restore the headroom.
	futileTimeouts = 2
	// A timeout is long if it exceeds the typical one by longTimeoutFactor.
	longTimeoutFactor = 2
	// timeoutSamples is roughly the number of calls that the typical timeout is an average of.
	timeoutSamples = 8
)

// isSheddable reports whether newer calls may overtake a command. That excludes an entity's messages,
// calls under a lease, ephemeral puts and administration.
func isSheddable(cmd *kvoncev1.Command) bool {
	switch k := cmd.GetKind().(type) {
	case *kvoncev1.Command_Put, *kvoncev1.Command_Delete, *kvoncev1.Command_DeleteRange, *kvoncev1.Command_Txn,
		*kvoncev1.Command_Increment, *kvoncev1.Command_IncrementWithMin, *kvoncev1.Command_Append:
		return true
	case *kvoncev1.Command_Inbox:
		return isUnordered(k.Inbox.GetProcess().GetDelivery()) || isUnordered(k.Inbox.GetBegin().GetDelivery())
	case *kvoncev1.Command_ProcessBatch:
		return !slices.ContainsFunc(k.ProcessBatch.GetMessages(), func(m *kvoncev1.BatchMessage) bool {
			return !isUnordered(m.GetProcess().GetDelivery())
		})
	}
	return false
}

func isUnordered(d *kvoncev1.Delivery) bool { return d != nil && len(d.GetEntity()) == 0 }

// setDeadline records when the caller of a new call stops waiting, if overload may shed that call.
func (c *call) setDeadline(config *config, deadline, now time.Time) {
	if c.sheddable && c.lost == nil && !config.ordered && !config.forLocks {
		c.deadline, c.timeout = deadline, deadline.Sub(now)
	}
}

// load describes how one stream's node copes with the calls of one sendQueue.
type load struct {
	inFlight   int
	overloaded bool
	// latency is that of the last response. Its attempt brought inFlight to depth.
	latency time.Duration
	depth   int
	// roundTrip estimates the latency without any queue.
	roundTrip time.Duration
	// fixedLatency is a high latency that sending less did not reduce, or zero. slowSince is the time
	// since which the latency has left no headroom.
	fixedLatency time.Duration
	slowSince    time.Time
	// timeout is the typical timeout of the calls that the overload affects.
	timeout time.Duration
}

// measure updates a stream's load from the response to an attempt.
func (e *engine) measure(s *stream, f attempt, r *kvoncev1.Response, now time.Time) {
	if latency := now.Sub(f.at); r.GetIndex() > 0 && f.kind != kindRead && !r.GetReplayed() {
		e.fastestCommit = min(cmp.Or(e.fastestCommit, latency), latency)
	}
	c := f.call
	if c == nil || r.GetOutcome() == kvoncev1.Outcome_REFUSED { // A rejected request does not wait in the node's queue.
		return
	}
	l := s.loadOf(c)
	l.latency, l.depth = now.Sub(f.at), f.depth
	l.roundTrip = min(cmp.Or(l.roundTrip, l.latency), l.latency)
	if e.fastestCommit > 0 { // On a stream that started with a backlog, every call has waited.
		l.roundTrip = min(l.roundTrip, e.fastestCommit+s.welcomeTime)
	}
	// The retry of a call that has already timed out says nothing about this stream.
	late := f.at.Before(c.deadline) && (now.After(c.deadline) || l.outgrows(c.timeout))
	switch q := e.sendQueueOf(c); {
	case !late && q.passed == nil, q.Len() == 0 && l.inFlight == 0:
		l.overloaded = false
	case late && l.overloaded:
		l.noteTimeout(c)
	case late:
		l.overloaded, l.timeout, l.slowSince = true, c.timeout, now
	}
	if l.overloaded {
		l.learnFixedLatency(now)
	}
}

// expectedLatency returns the latency of one more call, if it grows with the number in flight.
func (l *load) expectedLatency() time.Duration { return l.latencyBehind(0) }

// latencyBehind is like expectedLatency, for a call that first waits for queued ones.
func (l *load) latencyBehind(queued int) time.Duration {
	return l.latency * time.Duration(l.inFlight+queued+1) / time.Duration(max(l.depth, minInFlight))
}

// outgrows reports whether the latency is already high, and about to exceed a timeout. By the first
// late response, many clients would have sent seconds of useless work.
func (l *load) outgrows(timeout time.Duration) bool {
	return latencyHeadroom*l.latency > timeout && l.expectedLatency() > timeout
}

// learnFixedLatency detects a link or disk that has become slower. The client would otherwise send
// less and less, although all calls could succeed.
func (l *load) learnFixedLatency(now time.Time) {
	switch {
	case latencyHeadroom*l.latency < l.timeout || l.latency > l.timeout:
		l.fixedLatency, l.slowSince = 0, now
	case l.withHeadroom(l.latency) < l.timeout:
		l.slowSince = now
	case now.Sub(l.slowSince) > futileTimeouts*l.timeout:
		l.fixedLatency, l.slowSince = l.latency, now
	}
}

// withHeadroom adds a margin for the part of a latency that depends on the load.
func (l *load) withHeadroom(latency time.Duration) time.Duration {
	return l.fixedLatency + latencyHeadroom*max(latency-l.fixedLatency, 0)
}

func (l *load) noteTimeout(c *call) { l.timeout += (c.timeout - l.timeout) / timeoutSamples }

// keepsTurn reports whether a call is sent in its turn despite the overload. That includes a call that
// would succeed behind the whole queue. Otherwise a worker pool, whose queue never empties, would shed
// calls forever.
func (l *load) keepsTurn(c *call, queued int, now time.Time) bool {
	return c.deadline.IsZero() || c.timeout/longTimeoutFactor > l.timeout ||
		l.latencyBehind(queued) < c.timeout && l.expectedLatency() < c.deadline.Sub(now)
}

// admits reports whether a call is worth sending now.
func (l *load) admits(c *call, now time.Time) bool {
	// A distant client sends every call, because its deadlines leave little headroom however few
	// calls it sends.
	distant := l.timeout < distantRoundTrips*l.roundTrip
	return distant || l.inFlight < minInFlight || c.deadline.Sub(now) > l.withHeadroom(l.expectedLatency())
}

// sendQueue holds unsent calls, oldest first.
type sendQueue struct {
	list.List
	// The calls up to and including passed have lost their turn. It is nil if none has.
	passed *list.Element
	// preferPassed alternates between those calls and the rest, so that neither starves the other.
	preferPassed bool
}

// next returns the call to send from a queue that is not empty, or nil to wait for a response.
func (q *sendQueue) next(l *load, now time.Time) *call {
	if !l.overloaded {
		q.passed = nil
		return callAt(q.Front())
	}
	inTurn := q.passSheddable(l, now)
	if newest := callAt(q.passed); newest != nil && (inTurn == nil || q.preferPassed) && l.admits(newest, now) {
		return newest
	}
	return inTurn
}

// passSheddable advances q.passed up to the first call that keeps its turn, and returns that call
// or nil.
func (q *sendQueue) passSheddable(l *load, now time.Time) *call {
	next := q.Front()
	if q.passed != nil {
		next = q.passed.Next()
	}
	for ; next != nil && !l.keepsTurn(callAt(next), q.Len(), now); next = next.Next() {
		l.noteTimeout(callAt(next))
		q.passed = next
	}
	return callAt(next)
}

// take removes the call that next returned, in order to send it.
func (q *sendQueue) take(c *call) {
	q.preferPassed = c.element != q.passed
	q.remove(c)
}

func (q *sendQueue) remove(c *call) {
	if c.element == q.passed {
		q.passed = q.passed.Prev()
	}
	q.Remove(c.element)
	c.element = nil
}

func callAt(e *list.Element) *call {
	if e == nil {
		return nil
	}
	return e.Value.(*call)
}
