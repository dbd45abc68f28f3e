package fairqueue

import (
	"sync"
	"time"

	"github.com/kvonce/kvonce/registry"
)

// A lane's slowness is the factor by which its proposals take longer than estimated, for example
// because their messages are read from the archive.
const (
	// initialSlowness is cautious, so that a new caller's first entries are small.
	initialSlowness = 12
	maxSlowness     = 1000
	// slownessDecay limits how far one fast entry lowers the slowness.
	slownessDecay = 4
	// entryOverhead is the part of an entry's time for which no caller is blamed, such as expiry.
	entryOverhead = 2 * time.Millisecond
)

// laneKey holds the fields of a Caller that determine its lane.
type laneKey struct {
	client, session uint64
	secret          registry.Verifier
	address         string
}

// laneKey gives a registered client one lane, whichever connections it uses.
func (c *Caller) laneKey() laneKey {
	if c.Client != 0 {
		return laneKey{client: c.Client, secret: c.Secret}
	}
	return laneKey{session: c.Session, address: c.Address}
}

// fifo is a list of proposals.
type fifo struct{ first, last *fifoNode }

type fifoNode struct {
	Proposal
	next   *fifoNode
	queued time.Duration // since the queue's creation
}

// fifoNodes holds zeroed nodes. Reusing them is safe, because proposals leave a list by value.
var fifoNodes = sync.Pool{New: func() any { return new(fifoNode) }}

func (f *fifo) empty() bool { return f.first == nil }

func (f *fifo) push(x *Proposal, now time.Duration) {
	n := fifoNodes.Get().(*fifoNode)
	n.Proposal, n.queued = *x, now
	if f.empty() {
		f.first = n
	} else {
		f.last.next = n
	}
	f.last = n
}

func (f *fifo) pop() Proposal {
	n := f.first
	if f.first = n.next; f.empty() {
		f.last = nil
	}
	x := n.Proposal
	*n = fifoNode{}
	fifoNodes.Put(n)
	return x
}

// lane holds one caller's waiting proposals.
type lane struct {
	fifo
	// finish is the virtual time at which the first proposal would be done, if the waiting callers
	// shared the state machine equally. In an empty lane, it is that of the last proposal.
	finish   time.Duration
	slowness float64
	used     bool // since the last sweep

	allowance allowance
	// leasedUntil exempts the caller from pacing, because a handler's writes must fit into its lease.
	leasedUntil time.Duration
	// Of the lane's proposals, prompt counts those that may not wait.
	count, bytes, prompt int
}

func (l *lane) add(x *Proposal, now time.Duration) {
	l.tally(x, 1)
	l.push(x, now)
}

func (l *lane) take() Proposal {
	l.tally(&l.first.Proposal, -1)
	return l.pop()
}

func (l *lane) tally(x *Proposal, sign int) {
	l.count, l.bytes = l.count+sign, l.bytes+sign*x.Size
	if !x.MayWait {
		l.prompt += sign
	}
}

// nextCost returns the expected time to apply the first proposal.
func (l *lane) nextCost() time.Duration {
	return time.Duration(float64(l.first.estimate()) * l.slowness)
}

// observe records the slowness of an entry that had proposals from this lane.
func (l *lane) observe(slowness float64) {
	l.slowness = min(max(slowness, l.slowness/slownessDecay, 1), maxSlowness)
}

// laneHeap implements heap.Interface. The lane that would finish first is at the top.
type laneHeap []*lane

func (h laneHeap) Len() int           { return len(h) }
func (h laneHeap) Less(i, j int) bool { return h[i].finish < h[j].finish }
func (h laneHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *laneHeap) Push(l any)        { *h = append(*h, l.(*lane)) }

func (h *laneHeap) Pop() any {
	n := len(*h) - 1
	l := (*h)[n]
	(*h)[n], *h = nil, (*h)[:n]
	return l
}
