package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/fairqueue"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
	"github.com/kvonce/kvonce/registry"
)

// Limits of the proposer.
const (
	// maxEntries is the maximum number of entries in flight. Two entries are enough to keep the
	// disk busy while the next batch fills. A higher limit would make the batches smaller.
	maxEntries = 2
	// enqueueTimeout limits how long Raft may take to accept an entry. If this timeout expires, the
	// entry was definitely not proposed.
	enqueueTimeout = time.Second
	// proposalTimeout is how long a caller waits before the outcome is reported as unknown.
	proposalTimeout = 10 * time.Second
	// entryHeaderBytes is the space for the fields of an entry besides its proposals.
	entryHeaderBytes = 128
)

// Errors returned for proposals and reads. After ErrLeadershipLost or ErrTimeout, the outcome is
// unknown. All others mean that the request was rejected and had no effect.
var (
	ErrNotLeader      = errors.New("this node is not the leader")
	ErrBusy           = fairqueue.ErrFull
	ErrTransferring   = errors.New("a leadership transfer is in progress")
	ErrNotReady       = errors.New("the cluster has no leader or is still starting")
	ErrShuttingDown   = fairqueue.ErrClosed
	ErrLeadershipLost = errors.New("leadership was lost before the entry was known to be committed")
	ErrTimeout        = errors.New("timed out waiting for the log entry to commit")
	ErrTooLarge       = errors.New("the request is too large for the log")
)

// Errors for requests whose responses exceeded the memory budget of their log entry.
var (
	errOverBudget      = fmt.Errorf("%w: too many large responses at once; retry the request", ErrBusy)
	errResponseDropped = fmt.Errorf("%w, or its response was dropped to limit memory", ErrTimeout)
)

// Proposal is an item to append to the log, together with a callback for its result.
type Proposal = fairqueue.Proposal

// raftLog is the subset of *raft.Raft that the proposer uses.
type raftLog interface {
	Apply(cmd []byte, timeout time.Duration) raft.ApplyFuture
}

// proposer batches proposals into log entries. Only the goroutine that executes Run reads the queue
// and assigns timestamps to entries.
type proposer struct {
	log     raftLog
	gate    *gate
	clock   *clock
	now     func() time.Time
	wall    func(context.Context) uint64 // returns the wall time for an entry, in Unix milliseconds
	queue   *fairqueue.Queue
	builder entryBuilder
	slots   chan struct{}
	waiters sync.WaitGroup
	counts  struct {
		proposals, entries, refused, unknown atomic.Uint64
	}
	latency prometheus.Histogram
	tracer  trace.Tracer // nil disables tracing
	// observe is called with each applied entry's index, and the time that applying it took.
	observe func(b *fairqueue.Batch, index uint64, took time.Duration)
}

func newProposer(log raftLog, g *gate, c *clock, now func() time.Time, limits Tuning) *proposer {
	return &proposer{log: log, gate: g, clock: c, now: now, observe: func(*fairqueue.Batch, uint64, time.Duration) {},
		wall:    func(context.Context) uint64 { return uint64(now().UnixMilli()) },
		queue:   fairqueue.New(fairqueue.Limits{BatchRequests: limits.BatchRequests, BatchBytes: limits.BatchBytes}),
		slots:   make(chan struct{}, maxEntries),
		latency: newLatencyHistogram("commit", "Time from proposing a log entry on this node to applying it, in seconds.")}
}

// Propose queues a proposal, or rejects it by calling its Reply with an error.
func (p *proposer) Propose(x Proposal) {
	if p.queue.Draining() {
		x.Reply(fsm.Result{}, ErrShuttingDown)
		return
	}
	if err := p.gate.check(); err != nil {
		x.Reply(fsm.Result{}, err)
		return
	}
	if err := p.queue.Push(x); err != nil {
		x.Reply(fsm.Result{}, err)
	}
}

// Run proposes entries until ctx is done. It then rejects the queued proposals and waits for those
// in flight.
func (p *proposer) Run(ctx context.Context) {
	defer p.waiters.Wait()
	defer p.rejectQueued()
	for {
		select {
		case p.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		b := p.awaitBatch(ctx)
		if b == nil {
			return
		}
		p.propose(ctx, b)
	}
}

// awaitBatch returns the next batch, or nil once ctx is done.
func (p *proposer) awaitBatch(ctx context.Context) *fairqueue.Batch {
	for ctx.Err() == nil {
		if b := p.queue.Next(); b != nil {
			return b
		}
		select {
		case <-p.queue.Changed():
		case <-ctx.Done():
		}
	}
	return nil
}

// Close rejects new proposals. Proposals that are already queued are still processed.
func (p *proposer) Close() { p.queue.StartDraining() }

func (p *proposer) rejectQueued() {
	p.Close()
	replyWithError(p.queue.Close(), ErrShuttingDown)
}

// propose submits a batch to Raft as one entry, unless leadership was lost while the batch was
// queued.
func (p *proposer) propose(ctx context.Context, b *fairqueue.Batch) {
	if err := p.gate.check(); err != nil {
		replyWithError(b.Proposals, err)
		p.release(b, fairqueue.NotMeasured)
		return
	}
	proposals := recheck(b.Proposals)
	if len(proposals) == 0 {
		p.release(b, fairqueue.NotMeasured)
		return
	}
	wall := p.wall(ctx)
	entry, order := p.builder.build(proposals), inResultOrder(proposals)
	defer p.builder.reset()
	p.counts.proposals.Add(uint64(len(proposals)))
	p.counts.entries.Add(1)
	timestamp, stampedAt := p.clock.stamp()
	entry.Time, entry.Wall = timestamp, wall
	endSpan := p.startSpan(proposals)
	f := p.log.Apply(entry.Encode(make([]byte, 0, b.Size+entryHeaderBytes)), enqueueTimeout)
	p.waiters.Go(func() {
		took := p.await(ctx, f, order, stampedAt)
		if took != fairqueue.NotMeasured {
			p.observe(b, f.Index(), took)
		}
		endSpan()
		p.clock.finish(stampedAt)
		p.release(b, took)
	})
}

// recheck rejects the proposals that are no longer admissible, and returns the others. It does not
// modify its argument.
func recheck(batch []Proposal) []Proposal {
	kept, copied := batch, false
	for i := range batch {
		var err error
		if batch[i].Recheck != nil {
			err = batch[i].Recheck()
		}
		switch {
		case err != nil:
			batch[i].Reply(fsm.Result{}, err)
			if !copied {
				kept, copied = slices.Clone(batch[:i]), true
			}
		case copied:
			kept = append(kept, batch[i])
		}
	}
	return kept
}

// release makes room for the next entry.
func (p *proposer) release(b *fairqueue.Batch, took time.Duration) {
	p.queue.Finish(b, took, time.Now())
	<-p.slots
}

func replyWithError(batch []Proposal, err error) {
	for _, x := range batch {
		x.Reply(fsm.Result{}, err)
	}
}

// await waits for the result of an entry and replies to the entry's callers. The began argument is
// the time at which the entry was proposed. await also replies when ctx is done, because Raft may
// never resolve the future after a shutdown. It returns how long applying the entry took.
func (p *proposer) await(ctx context.Context, f raft.ApplyFuture, order []Proposal, began time.Time) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, proposalTimeout)
	defer cancel()
	err := raftguard.Await(ctx, f)
	if err != nil {
		p.fail(order, outcomeError(err))
		return fairqueue.NotMeasured
	}
	done, ok := f.Response().(applied)
	if errors.Is(done.err, errNotStored) {
		p.fail(order, ErrLeadershipLost)
		return fairqueue.NotMeasured
	}
	if errors.Is(done.err, errResponseDropped) {
		p.fail(order, done.err)
		return fairqueue.NotMeasured
	}
	if !ok || done.err != nil || len(done.results) != len(order) {
		replyWithError(order, ErrTooLarge) // the entry could not be decoded and had no effect
		return fairqueue.NotMeasured
	}
	p.latency.Observe(p.now().Sub(began).Seconds())
	faultpoint.Hit(faultpoint.BeforeResponse)
	for i, x := range order {
		switch r := &done.results[i]; {
		case !r.Retry:
			x.Reply(*r, nil)
		case r.Outcome == registry.Refused:
			p.fail(order[i:i+1], errOverBudget)
		default:
			p.fail(order[i:i+1], errResponseDropped)
		}
	}
	return done.took
}

// fail sends an error to the callers of proposals for which this node has no result.
func (p *proposer) fail(order []Proposal, err error) {
	if errors.Is(err, ErrTimeout) || errors.Is(err, ErrLeadershipLost) {
		p.counts.unknown.Add(uint64(len(order)))
	} else {
		p.counts.refused.Add(uint64(len(order)))
	}
	replyWithError(order, err)
}

// outcomeError converts a Raft error into an error that indicates the outcome of the proposal. Only
// errors that Raft returns before accepting an entry are rejections. All others leave the outcome
// unknown.
func outcomeError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader):
		return ErrNotLeader
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return ErrBusy
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return ErrTransferring
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, raftguard.ErrAbandoned):
		return ErrTimeout
	}
	return ErrLeadershipLost
}

// Drain waits until no proposal is queued or in flight, or until ctx is done.
func (p *proposer) Drain(ctx context.Context) {
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !p.queue.Idle() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}
