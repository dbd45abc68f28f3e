package fairqueue

import (
	"cmp"
	"container/heap"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

// These limits apply while a voter is behind.
const (
	// A proposal's price is its estimate times a factor. All callers together can afford about 2,000
	// requests or messages per second, and each can always afford 500.
	sharedPaceFactor = 100
	callerPaceFactor = 400
	paceBurst        = 2 * time.Second
	// An HTTP caller starts with less, because it may use a new connection for each batch.
	connectionBurst = 125 * time.Millisecond
	// maxPaceGap keeps responses coming, because a lock holder leaves a node after a second of silence.
	maxPaceGap = 700 * time.Millisecond
	// maxPaceDelay limits the wait of a proposal that is queued behind others.
	maxPaceDelay = 2 * time.Second
	// A caller with more than this in its lane may have reached the client's limits for requests in
	// flight. A lease renewal would then wait in the client, where the leader cannot see it.
	maxPacedRequests = 512
	maxPacedBytes    = 2 << 20
	// paceRecheck is how often delayed lanes are examined.
	paceRecheck = 10 * time.Millisecond
)

// MayWait reports whether a command can be part of bulk work, for [Proposal.MayWait]. Calls that
// involve a lease, and administration, cannot.
func MayWait(c *fsm.Command) bool {
	if c.Inbox != nil {
		return c.Inbox.Kind == inbox.Process
	}
	return c.Kind <= fsm.Transaction || c.IsBatchOf(inbox.Process) || c.Kind == fsm.ImportItems
}

// LeaseOf returns the duration of the longest lease that a command asks for, or 0, for
// [Proposal.Lease].
func LeaseOf(c *fsm.Command, s *fsm.State) time.Duration {
	var longest uint64
	c.ForEachBegin(func(begin inbox.Call) {
		longest = max(longest, cmp.Or(begin.Lease, s.Settings()[fsm.InboxLease]))
	})
	return time.Duration(longest) * time.Millisecond
}

// allowance is a token bucket that saves up to paceBurst of passing time. Its value is the time at
// which it was empty, relative to the queue's creation.
type allowance time.Duration

func (c *Caller) initialAllowance(now time.Duration) allowance {
	if c.Client == 0 && c.Session == 0 {
		return allowance(now - connectionBurst)
	}
	return allowance(now - paceBurst)
}

func (a allowance) saved(now time.Duration) time.Duration {
	return min(now-time.Duration(a), paceBurst)
}

// spend never leaves a debt, so work from before the pacing began cannot cause a long silence.
func (a *allowance) spend(price, now time.Duration) { *a = allowance(now - max(a.saved(now)-price, 0)) }

func (x *Proposal) prices() (caller, shared time.Duration) {
	return min(callerPaceFactor*x.estimate(), maxPaceGap), sharedPaceFactor * x.estimate()
}

// AddVotersBehind changes the number of voters that are behind. Pacing applies while it is positive.
func (q *Queue) AddVotersBehind(delta int32) { q.votersBehind.Add(delta) }

// Delays returns how often pacing has made a lane wait.
func (q *Queue) Delays() uint64 { return q.delays.Load() }

// mustWait reports whether pacing delays a lane's first proposal. A proposal that may not wait takes
// those ahead of it along, because it must not overtake them.
func (q *Queue) mustWait(l *lane) bool {
	if q.votersBehind.Load() == 0 || q.draining.Load() || q.now < l.leasedUntil {
		return false
	}
	if l.prompt > 0 || l.count > maxPacedRequests || l.bytes > maxPacedBytes || q.now-l.first.queued >= maxPaceDelay {
		return false
	}
	caller, shared := l.first.prices()
	return l.allowance.saved(q.now) < caller && q.allowance.saved(q.now) < shared
}

// charge records that a lane's proposal enters the log.
func (q *Queue) charge(l *lane, x *Proposal) {
	caller, shared := x.prices()
	l.allowance.spend(caller, q.now)
	q.allowance.spend(shared, q.now)
	l.leasedUntil = max(l.leasedUntil, q.now+x.Lease)
}

// delay sets aside a lane, which is not in the heap, so that it is in no other caller's way.
func (q *Queue) delay(l *lane) {
	q.delays.Add(1)
	if q.delayed = append(q.delayed, l); len(q.delayed) == 1 {
		time.AfterFunc(paceRecheck, q.recheckDelayed)
	}
}

func (q *Queue) recheckDelayed() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, l := range q.delayed {
		heap.Push(&q.waiting, l)
	}
	q.delayed = nil
	q.signal()
}
