package replica

import (
	"container/heap"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/inbox"
)

// These limits apply to each caller while a voter is behind.
const (
	// paceFactor converts a proposal's estimate into the time that its caller must save up for it, which
	// permits about 2,000 requests or messages per second. A caller can save up paceBurst.
	paceFactor = 100
	paceBurst  = time.Second
	// maxPaceGap keeps responses coming, because a lock holder leaves a node after a second of silence.
	maxPaceGap = 500 * time.Millisecond
	// maxPaceDelay limits the wait of a proposal that is queued behind others. A lease renewal may be
	// waiting in the client for it, if the client has reached its limit of requests in flight.
	maxPaceDelay = time.Second
	// paceRecheck is how often delayed lanes are examined.
	paceRecheck = 10 * time.Millisecond
)

// MayWait reports whether a command can be part of bulk work, for [Proposal.MayWait]. Calls that
// involve a lease, and administration, cannot.
func MayWait(c *fsm.Command) bool {
	if c.Inbox != nil {
		return c.Inbox.Kind == inbox.Process
	}
	return c.Kind <= fsm.Transaction || c.Kind == fsm.ProcessBatch || c.Kind == fsm.ImportItems
}

// due returns when the caller will have saved up for its first proposal. All times are relative to
// the queue's creation.
func (l *lane) due(now time.Duration) time.Duration {
	return max(l.spentUntil, now-paceBurst) + min(paceFactor*l.first.estimate(), maxPaceGap)
}

// mustWait reports whether pacing delays a lane's first proposal. A proposal that may not wait takes
// those ahead of it along, because it must not overtake them.
func (q *queue) mustWait(l *lane) bool {
	return q.votersBehind.Load() > 0 && !q.draining.Load() && l.prompt == 0 &&
		q.now < min(l.due(q.now), l.first.queued+maxPaceDelay)
}

// delay sets aside a lane, which is not in the heap, so that it is in no other caller's way.
func (q *queue) delay(l *lane) {
	q.delays.Add(1)
	if q.delayed = append(q.delayed, l); len(q.delayed) == 1 {
		time.AfterFunc(paceRecheck, q.recheckDelayed)
	}
}

func (q *queue) recheckDelayed() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, l := range q.delayed {
		heap.Push(&q.waiting, l)
	}
	q.delayed = nil
	signal(q.changed)
}
