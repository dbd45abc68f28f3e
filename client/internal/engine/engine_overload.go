package engine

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
	// minInFlight calls are sent whatever their deadlines are, so the latency is always measured
	// again.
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

// isSheddable reports whether newer calls may overtake a command. That excludes an entity's
// messages, calls under a lease, ephemeral puts and administration.
func isSheddable(cmd *kvoncev1.Command) bool {
	switch k := cmd.GetKind().(type) {
	case *kvoncev1.Command_Put, *kvoncev1.Command_Delete, *kvoncev1.Command_DeleteRange, *kvoncev1.Command_Txn,
		*kvoncev1.Command_Increment, *kvoncev1.Command_IncrementWithMin, *kvoncev1.Command_Append:
		return true
	case *kvoncev1.Command_Inbox:
		return isUnordered(k.Inbox.GetProcess().GetDelivery()) || isUnordered(k.Inbox.GetBegin().GetDelivery())
	case *kvoncev1.Command_ProcessBatch:
		return !slices.ContainsFunc(k.ProcessBatch.GetMessages(), func(m *kvoncev1.BatchMessage) bool {
			return !isUnordered(m.GetProcess().GetDelivery()) && !isUnordered(m.GetBegin().GetDelivery())
		})
	}
	return false
}

func isUnordered(d *kvoncev1.Delivery) bool { return d != nil && len(d.GetEntity()) == 0 }

// setDeadline records when the caller of a new call stops waiting, if overload may shed that call.
func (c *call) setDeadline(config *Config, deadline, now time.Time) {
	clientKeepsOrder := config.Ordered || config.forLocks
	if c.sheddable && c.lost == nil && !clientKeepsOrder {
		c.deadline = deadline
		c.timeout = deadline.Sub(now)
	}
}

// load describes how one stream's node copes with the calls of one sendQueue. Driver.mu guards it.
type load struct {
	// inFlight counts the stream's pending attempts of those calls.
	inFlight int
	// overloaded reports that calls may be shed. timeout and slowSince matter only while it is set.
	overloaded bool
	// latency is that of the last response. Its attempt brought inFlight to depth.
	latency time.Duration
	depth   int
	// roundTrip estimates the latency without any queue.
	roundTrip time.Duration
	// fixedLatency is a high latency that sending less did not reduce, or zero. slowSince is the
	// time since which the latency has left no headroom.
	fixedLatency time.Duration
	slowSince    time.Time
	// timeout is the typical timeout of the calls that the overload affects.
	timeout time.Duration
}

// measure updates a stream's load from the response to an attempt.
func (e *engine) measure(s *stream, sent attempt, r *kvoncev1.Response, now time.Time) {
	latency := now.Sub(sent.at)
	if sent.reachedLog(r) {
		e.fastestCommit = min(cmp.Or(e.fastestCommit, latency), latency)
	}
	c := sent.call
	// A rejected request does not wait in the node's queue, so its latency does not show the load.
	if c == nil || r.GetOutcome() == kvoncev1.Outcome_REFUSED {
		return
	}
	load := s.loadOf(c)
	load.latency = latency
	load.depth = sent.depth
	load.roundTrip = min(cmp.Or(load.roundTrip, latency), latency)
	if e.fastestCommit > 0 { // On a stream that started with a backlog, every call has waited.
		load.roundTrip = min(load.roundTrip, e.fastestCommit+s.welcomeTime)
	}
	load.updateOverloaded(e.sendQueueOf(c), sent, now)
	if load.overloaded {
		load.learnFixedLatency(now)
	}
}

// updateOverloaded starts or ends the overload, given an attempt whose response has just arrived.
func (l *load) updateOverloaded(queue *sendQueue, sent attempt, now time.Time) {
	c := sent.call
	// The retry of a call that has already timed out shows nothing about this stream.
	sentInTime := sent.at.Before(c.deadline)
	late := sentInTime && (now.After(c.deadline) || l.outgrows(c.timeout))
	caughtUp := !late && queue.passed == nil
	drained := queue.Len() == 0 && l.inFlight == 0
	switch {
	case caughtUp || drained:
		l.overloaded = false
	case late && l.overloaded:
		l.noteTimeout(c)
	case late:
		l.overloaded = true
		l.timeout = c.timeout
		l.slowSince = now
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
	leavesHeadroom := latencyHeadroom*l.latency < l.timeout
	missesTimeout := l.latency > l.timeout
	switch {
	case leavesHeadroom || missesTimeout:
		l.fixedLatency = 0
		l.slowSince = now
	case l.withHeadroom(l.latency) < l.timeout: // The known fixed latency explains the slowness.
		l.slowSince = now
	case now.Sub(l.slowSince) > futileTimeouts*l.timeout: // Sending less has not helped.
		l.fixedLatency = l.latency
		l.slowSince = now
	}
}

// withHeadroom adds a margin for the part of a latency that depends on the load.
func (l *load) withHeadroom(latency time.Duration) time.Duration {
	return l.fixedLatency + latencyHeadroom*max(latency-l.fixedLatency, 0)
}

// noteTimeout adds a call's timeout to the moving average.
func (l *load) noteTimeout(c *call) { l.timeout += (c.timeout - l.timeout) / timeoutSamples }

// keepsTurn reports whether a call is sent in its turn despite the overload. That includes a call
// that would succeed behind the whole queue. Otherwise a worker pool, whose queue never empties,
// would shed calls forever.
func (l *load) keepsTurn(c *call, queued int, now time.Time) bool {
	neverShed := c.deadline.IsZero()
	hasLongTimeout := c.timeout/longTimeoutFactor > l.timeout
	if neverShed || hasLongTimeout {
		return true
	}
	outlastsQueue := l.latencyBehind(queued) < c.timeout
	return outlastsQueue && l.expectedLatency() < c.deadline.Sub(now)
}

// admits reports whether a call is worth sending now.
func (l *load) admits(c *call, now time.Time) bool {
	// A distant client sends every call, because its deadlines leave little headroom however few
	// calls it sends.
	distant := l.timeout < distantRoundTrips*l.roundTrip
	return distant || l.inFlight < minInFlight || c.deadline.Sub(now) > l.withHeadroom(l.expectedLatency())
}

// sendQueue holds unsent calls, oldest first. Driver.mu guards it.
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
	newestPassed := callAt(q.passed)
	passedGoesNext := inTurn == nil || q.preferPassed
	if newestPassed != nil && passedGoesNext && l.admits(newestPassed, now) {
		return newestPassed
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
