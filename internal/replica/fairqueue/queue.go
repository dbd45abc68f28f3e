package fairqueue

import (
	"container/heap"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxProposals and MaxBytes limit the number and total size of queued proposals. Further
	// proposals fail with ErrFull. Package budget admits less from clients, so that the node's own
	// proposals always fit.
	maxProposals = 32768
	MaxBytes     = 128 << 20
	// EntryBudget limits the expected time to apply an entry. A single proposal that exceeds it
	// shares its entry only with urgent ones, and only one such entry is in flight.
	EntryBudget = 50 * time.Millisecond
	// turnLength is the estimated work after which a caller's turn ends. A turn has more than one
	// cheap request, because a client's consecutive requests are cheaper to apply.
	turnLength = 250 * time.Microsecond
	// maxSkipped limits how many callers are examined and skipped while filling one entry.
	maxSkipped = 64
	// An idle caller's lane is kept for at least sweepInterval, so that its slowness is remembered
	// between its requests, unless there are more than maxLanes.
	sweepInterval = 10 * time.Second
	maxLanes      = 2 * maxProposals
	// NotMeasured takes the place of the time to apply an entry that has no result.
	NotMeasured time.Duration = -1
)

// Errors of [Queue.Push]. Clients see their text.
var (
	ErrFull   = errors.New("the write queue is full")
	ErrClosed = errors.New("the node is shutting down")
)

// Limits holds the number of requests and the bytes at which a batch is full.
type Limits struct{ BatchRequests, BatchBytes int }

// Queue holds the proposals that wait for an entry, and lets their callers take turns, by weighted
// fair queueing. It is safe for concurrent use.
//
// Estimates determine the order, and measurements only the size of entries. A measurement cannot
// tell an entry's callers apart, and includes waits for a CPU, so it must not cost a caller its turn.
type Queue struct {
	limits  Limits
	changed chan struct{}
	created time.Time
	// Bulk writes are paced while votersBehind is positive, unless the node is draining its queue.
	// delays counts how often a lane had to wait.
	votersBehind atomic.Int32
	draining     atomic.Bool
	delays       atomic.Uint64

	mu     sync.Mutex
	closed bool
	urgent fifo // keepalives and the leader's own proposals
	lanes  map[laneKey]*lane
	swept  time.Time
	// Each lane with proposals is in the heap, is delayed, or is owed a turn. The last did not fit into
	// the previous entry, and starts the next one, so that cheap proposals cannot starve it.
	waiting     laneHeap
	owed        *lane
	delayed     []*lane
	virtualTime time.Duration
	now         time.Duration // from created to the last call of Next
	allowance   allowance     // shared by all lanes

	count, bytes int           // of the queued proposals
	entries      int           // in flight
	inFlight     time.Duration // the expected time to apply those entries
	spare        []*Batch      // empty batches, at most one for each place in the pipeline
}

// Batch holds the proposals of one entry.
type Batch struct {
	Proposals []Proposal
	// Requests counts each message of a batch command. Size is the sum of the proposals' sizes.
	Requests, Size int
	// estimate is the sum of the proposals' estimates. cost also reflects their callers' slowness.
	estimate, cost time.Duration
	shares         map[*lane]share
}

// share is one caller's part of a batch.
type share struct {
	first    int // the position of its first proposal
	requests int
	cost     time.Duration
}

// New returns an empty queue.
func New(limits Limits) *Queue {
	return &Queue{limits: limits, changed: make(chan struct{}, 1), lanes: map[laneKey]*lane{}, created: time.Now()}
}

// Push adds a proposal, or returns the reason for rejecting it.
func (q *Queue) Push(x Proposal) error {
	now := time.Since(q.created)
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.closed:
		return ErrClosed
	case q.count == maxProposals || q.bytes+x.Size > MaxBytes:
		return ErrFull
	}
	q.count, q.bytes = q.count+1, q.bytes+x.Size
	defer q.signal()
	// A keepalive may overtake its client's writes, as it does within an entry: it acknowledges only
	// requests that the client no longer waits for.
	if x.Keepalive != nil || x.Internal {
		q.urgent.push(&x, now)
		return nil
	}
	l := q.laneOf(&x.Caller, now)
	if l.empty() {
		l.finish = max(l.finish, q.virtualTime) + x.estimate()
		heap.Push(&q.waiting, l)
	}
	l.add(&x, now)
	return nil
}

func (q *Queue) laneOf(c *Caller, now time.Duration) *lane {
	key := c.laneKey()
	l := q.lanes[key]
	if l == nil {
		l = &lane{slowness: initialSlowness, allowance: c.initialAllowance(now)}
		q.lanes[key] = l
	}
	l.used = true
	return l
}

// Changed returns a channel that is signaled when Next may have a new result.
func (q *Queue) Changed() <-chan struct{} { return q.changed }

func (q *Queue) signal() {
	select {
	case q.changed <- struct{}{}:
	default:
	}
}

// Next returns the batch for the next entry, or nil if no proposal may start now. The caller must
// pass the batch to Finish.
func (q *Queue) Next() *Batch {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.urgent.empty() && len(q.waiting) == 0 && q.owed == nil {
		return nil
	}
	q.now = time.Since(q.created)
	b := q.emptyBatch()
	// Half of the entry is left for writes, so that a flood of keepalives cannot starve them.
	for !q.urgent.empty() && b.Requests < max(1, q.limits.BatchRequests/2) && !q.isFull(b) {
		b.add(q.urgent.pop(), requestCost)
	}
	q.fill(b)
	if len(b.Proposals) == 0 {
		q.recycle(b)
		return nil
	}
	q.count, q.bytes = q.count-len(b.Proposals), q.bytes-b.Size
	q.entries, q.inFlight = q.entries+1, q.inFlight+b.cost
	return b
}

func (q *Queue) emptyBatch() *Batch {
	n := len(q.spare) - 1
	if n < 0 {
		return &Batch{shares: map[*lane]share{}}
	}
	b := q.spare[n]
	q.spare = q.spare[:n]
	return b
}

// recycle keeps a batch's memory for a later entry, and releases the requests that it refers to.
func (q *Queue) recycle(b *Batch) {
	clear(b.Proposals)
	clear(b.shares)
	*b = Batch{Proposals: b.Proposals[:0], shares: b.shares}
	q.spare = append(q.spare, b)
}

// fill gives turns to the waiting callers until the batch is full.
func (q *Queue) fill(b *Batch) {
	if l := q.owed; l != nil && q.fits(b, l) {
		q.owed = nil
		q.takeTurn(b, l)
	}
	var skipped []*lane
	for len(q.waiting) > 0 && !q.isFull(b) && len(skipped) < maxSkipped {
		l := heap.Pop(&q.waiting).(*lane)
		_, served := b.shares[l]
		switch {
		case q.mustWait(l):
			q.delay(l)
		case q.fits(b, l):
			q.takeTurn(b, l)
		case q.owed == nil && !served && !q.isBusy():
			q.owed = l
		default:
			skipped = append(skipped, l)
		}
	}
	for _, l := range skipped {
		heap.Push(&q.waiting, l)
	}
}

// takeTurn moves proposals from a lane, which is not in the heap, to the batch. The first one fits.
func (q *Queue) takeTurn(b *Batch, l *lane) {
	s, served := b.shares[l]
	if !served {
		s.first = len(b.Proposals)
	}
	var turn time.Duration
	for more := true; more; more = !l.empty() && turn < turnLength && q.fits(b, l) && !q.mustWait(l) {
		cost := l.nextCost()
		x := l.take()
		q.charge(l, &x)
		b.add(x, cost)
		s.requests, s.cost, turn = s.requests+x.requests(), s.cost+cost, turn+x.estimate()
		if !l.empty() {
			l.finish += l.first.estimate()
		}
	}
	b.shares[l] = s
	q.virtualTime += turn/time.Duration(len(q.waiting)+1) + 1
	if !l.empty() {
		heap.Push(&q.waiting, l)
	}
}

func (b *Batch) add(x Proposal, cost time.Duration) {
	b.Proposals = append(b.Proposals, x)
	b.Requests, b.Size = b.Requests+x.requests(), b.Size+x.Size
	b.estimate, b.cost = b.estimate+x.estimate(), b.cost+cost
}

// CostliestCaller returns the caller with the highest expected cost, and the number of its requests.
func (b *Batch) CostliestCaller() (caller *Caller, requests int) {
	var largest share
	for _, s := range b.shares {
		if s.cost > largest.cost {
			largest = s
		}
	}
	return &b.Proposals[largest.first].Caller, largest.requests
}

func (q *Queue) isFull(b *Batch) bool {
	return b.Requests >= q.limits.BatchRequests || b.Size >= q.limits.BatchBytes || b.cost >= EntryBudget
}

// isBusy reports whether an entry that exceeds its budget is in flight.
func (q *Queue) isBusy() bool { return q.inFlight > EntryBudget }

// fits reports whether a lane's first proposal may join the batch.
func (q *Queue) fits(b *Batch, l *lane) bool {
	return !q.isFull(b) && (b.cost+l.nextCost() <= EntryBudget || (len(b.shares) == 0 && !q.isBusy()))
}

// Finish records that a batch has left the log's pipeline. The took argument is the time that
// applying it took, or NotMeasured. The batch and its proposals must not be used afterwards.
func (q *Queue) Finish(b *Batch, took time.Duration, now time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.entries, q.inFlight = q.entries-1, q.inFlight-b.cost
	if took != NotMeasured {
		for l := range b.shares {
			l.observe(float64(took-entryOverhead) / float64(b.estimate))
		}
	}
	q.recycle(b)
	q.sweep(now)
	q.signal()
}

// sweep forgets idle callers.
func (q *Queue) sweep(now time.Time) {
	crowded := len(q.lanes) > maxLanes
	if !crowded && now.Sub(q.swept) < sweepInterval {
		return
	}
	q.swept = now
	maps.DeleteFunc(q.lanes, func(_ laneKey, l *lane) bool {
		idle := l.empty() && (crowded || !l.used)
		l.used = !l.empty()
		return idle
	})
}

// StartDraining ends all pacing, so that the queue empties quickly before a shutdown.
func (q *Queue) StartDraining() { q.draining.Store(true) }

// Draining reports whether StartDraining was called.
func (q *Queue) Draining() bool { return q.draining.Load() }

// Close rejects further proposals, and returns the queued ones.
func (q *Queue) Close() (left []Proposal) {
	q.mu.Lock()
	defer q.mu.Unlock()
	take := func(f *fifo) {
		for !f.empty() {
			left = append(left, f.pop())
		}
	}
	take(&q.urgent)
	for _, l := range q.lanes {
		take(&l.fifo)
	}
	q.closed, q.waiting, q.owed, q.delayed, q.count, q.bytes = true, nil, nil, nil, 0, 0
	return left
}

// Len returns the number of queued proposals.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.count
}

// Idle reports whether no proposal is queued or in flight.
func (q *Queue) Idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.count+q.entries == 0
}
