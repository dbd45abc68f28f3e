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

// raftLog is the subset of *raft.Raft that the proposer uses.
type raftLog interface {
	Apply(cmd []byte, timeout time.Duration) raft.ApplyFuture
}

// wallClock supplies the wall times of log entries. [ClockMonitor] implements it.
type wallClock interface {
	// entryWall returns the wall time for a new entry, in Unix milliseconds. It may query other
	// nodes.
	entryWall(context.Context) uint64
}

// proposer turns proposals into log entries. A proposal takes these steps:
//
//  1. [proposer.Propose] queues it, on the caller's goroutine.
//  2. [proposer.Run] takes a batch from the queue, and [proposer.propose] passes it to Raft as one
//     entry.
//  3. Raft commits the entry and calls [machine.ApplyBatch], whose results resolve the entry's
//     future.
//  4. [proposer.await], on one goroutine per entry, passes each result to its proposal's [Waiter].
type proposer struct {
	log   raftLog
	gate  *gate  // open while this node is the leader and may propose
	clock *clock // supplies cluster time
	wall  wallClock
	queue *fairqueue.Queue
	// builder belongs to the goroutine that executes Run. Only that goroutine takes batches from
	// the queue and assigns timestamps, so the timestamps are in log order.
	builder entryBuilder
	// slots holds one element for each entry in flight, and one while Run waits for a batch.
	slots chan struct{}
	// awaiting tracks the goroutines that execute await.
	awaiting sync.WaitGroup

	// The remaining fields only report what happens.
	counts struct {
		proposals, entries, refused, unknown atomic.Uint64
	}
	now         func() time.Time // the local clock, for latency
	latency     prometheus.Histogram
	tracer      trace.Tracer // nil disables tracing
	slowEntries slowEntryLog
}

func newProposer(log raftLog, gate *gate, clock *clock, wall wallClock, config *Config) *proposer {
	limits := fairqueue.Limits{BatchRequests: config.Tuning.BatchRequests, BatchBytes: config.Tuning.BatchBytes}
	return &proposer{
		log:   log,
		gate:  gate,
		clock: clock,
		wall:  wall,
		queue: fairqueue.New(limits),
		slots: make(chan struct{}, maxEntries),
		now:   config.Now,
		latency: newLatencyHistogram("commit",
			"Time from proposing a log entry on this node to applying it, in seconds."),
		tracer:      config.Tracer,
		slowEntries: slowEntryLog{log: config.Log},
	}
}

// Propose queues a proposal, or rejects it by replying to its waiter with an error.
func (p *proposer) Propose(proposal Proposal) {
	if err := p.enqueue(proposal); err != nil {
		proposal.Waiter.Reply(fsm.Result{}, err)
	}
}

func (p *proposer) enqueue(proposal Proposal) error {
	if p.queue.Draining() {
		return ErrShuttingDown
	}
	if err := p.gate.check(); err != nil {
		return err
	}
	return p.queue.Push(proposal)
}

// Run proposes entries until ctx is done. It then rejects the queued proposals and waits for those
// in flight.
func (p *proposer) Run(ctx context.Context) {
	defer p.awaiting.Wait()
	defer p.rejectQueued()
	for {
		// Take the slot first, so that the next batch keeps growing while all slots are in use.
		select {
		case p.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		batch := p.awaitBatch(ctx)
		if batch == nil {
			return
		}
		p.propose(ctx, batch)
	}
}

// awaitBatch returns the next batch, or nil once ctx is done.
func (p *proposer) awaitBatch(ctx context.Context) *fairqueue.Batch {
	for ctx.Err() == nil {
		if batch := p.queue.Next(); batch != nil {
			return batch
		}
		select {
		case <-p.queue.Changed():
		case <-ctx.Done():
		}
	}
	return nil
}

// propose passes a batch to Raft as one entry, without the proposals that have become inadmissible
// while they were queued. The batch's slot is released once every proposal has its reply.
func (p *proposer) propose(ctx context.Context, batch *fairqueue.Batch) {
	if err := p.gate.check(); err != nil {
		replyWithError(batch.Proposals, err)
		p.release(batch, fairqueue.NotMeasured)
		return
	}
	proposals := recheck(batch.Proposals)
	if len(proposals) == 0 {
		p.release(batch, fairqueue.NotMeasured)
		return
	}
	pending := p.submit(ctx, batch, proposals)
	p.awaiting.Go(func() { p.await(ctx, pending) })
}

// recheck rejects the proposals that are no longer admissible, and returns the others. It does not
// modify its argument, and copies it only if a proposal is rejected.
func recheck(proposals []Proposal) []Proposal {
	admitted := proposals
	isCopy := false
	for i := range proposals {
		waiter := proposals[i].Waiter
		if err := waiter.Recheck(); err != nil {
			waiter.Reply(fsm.Result{}, err)
			if !isCopy {
				admitted = slices.Clone(proposals[:i])
				isCopy = true
			}
		} else if isCopy {
			admitted = append(admitted, proposals[i])
		}
	}
	return admitted
}

// pendingEntry is a log entry that was passed to Raft, and whose proposals have no reply yet.
type pendingEntry struct {
	batch *fairqueue.Batch
	// proposals holds the proposals that produce a result, in the order of those results.
	proposals []Proposal
	future    raft.ApplyFuture
	stampedAt time.Time  // the local time at which the entry got its cluster time
	span      trace.Span // nil unless a request in the entry is traced
}

// submit builds the entry for the admitted proposals of a batch, and passes it to Raft.
func (p *proposer) submit(ctx context.Context, batch *fairqueue.Batch, proposals []Proposal) pendingEntry {
	wall := p.wall.entryWall(ctx) // This can take long, so it precedes the cluster time.
	entry := p.builder.build(proposals)
	defer p.builder.reset()
	pending := pendingEntry{batch: batch, proposals: inResultOrder(proposals)}
	p.counts.proposals.Add(uint64(len(proposals)))
	p.counts.entries.Add(1)

	entry.Wall = wall
	entry.Time, pending.stampedAt = p.clock.stamp()
	pending.span = p.startSpan(proposals)
	encoded := entry.Encode(make([]byte, 0, batch.Size+entryHeaderBytes))
	pending.future = p.log.Apply(encoded, enqueueTimeout)
	return pending
}

// await replies to the proposals of an entry once it is applied or has failed, and then releases
// the entry's slot.
func (p *proposer) await(ctx context.Context, entry pendingEntry) {
	took := p.replyWhenApplied(ctx, &entry)
	if took != fairqueue.NotMeasured {
		p.slowEntries.observe(entry.batch, entry.future.Index(), took)
	}
	if entry.span != nil {
		entry.span.End()
	}
	p.clock.finish(entry.stampedAt)
	p.release(entry.batch, took)
}

// replyWhenApplied waits for the results of an entry, and replies to its proposals. It also replies
// when ctx is done, because Raft may never resolve the future after a shutdown. It returns how long
// applying the entry took, or fairqueue.NotMeasured if there are no results.
func (p *proposer) replyWhenApplied(ctx context.Context, entry *pendingEntry) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, proposalTimeout)
	defer cancel()
	if err := raftguard.Await(ctx, entry.future); err != nil {
		p.fail(entry.proposals, outcomeError(err))
		return fairqueue.NotMeasured
	}
	response, ok := entry.future.Response().(applied)
	hasAllResults := ok && response.err == nil && len(response.results) == len(entry.proposals)
	if !hasAllResults {
		p.replyWithoutResults(entry.proposals, response.err)
		return fairqueue.NotMeasured
	}
	p.latency.Observe(p.now().Sub(entry.stampedAt).Seconds())
	faultpoint.Hit(faultpoint.BeforeResponse)
	p.replyWithResults(entry.proposals, response.results)
	return response.took
}

// replyWithResults passes each result to the waiter of the proposal at the same position.
func (p *proposer) replyWithResults(proposals []Proposal, results []fsm.Result) {
	for i := range proposals {
		result := &results[i]
		switch {
		case !result.Retry:
			proposals[i].Waiter.Reply(*result, nil)
		case result.Outcome == registry.Refused: // The command did not run.
			p.fail(proposals[i:i+1], errOverBudget)
		default:
			p.fail(proposals[i:i+1], errResponseDropped)
		}
	}
}

// replyWithoutResults replies to the proposals of a committed entry for which the machine returned
// applyErr instead of results.
func (p *proposer) replyWithoutResults(proposals []Proposal, applyErr error) {
	switch {
	case errors.Is(applyErr, errNotStored):
		p.fail(proposals, ErrLeadershipLost)
	case errors.Is(applyErr, errResponseDropped):
		p.fail(proposals, applyErr)
	default: // The entry could not be decoded, and had no effect.
		replyWithError(proposals, ErrTooLarge)
	}
}

// fail counts the proposals for which this node has no result, and replies to them with an error.
func (p *proposer) fail(proposals []Proposal, err error) {
	isOutcomeUnknown := errors.Is(err, ErrTimeout) || errors.Is(err, ErrLeadershipLost)
	if isOutcomeUnknown {
		p.counts.unknown.Add(uint64(len(proposals)))
	} else {
		p.counts.refused.Add(uint64(len(proposals)))
	}
	replyWithError(proposals, err)
}

func replyWithError(proposals []Proposal, err error) {
	for i := range proposals {
		proposals[i].Waiter.Reply(fsm.Result{}, err)
	}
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

// release tells the queue how long a batch took to apply, and frees its slot for the next entry.
func (p *proposer) release(batch *fairqueue.Batch, took time.Duration) {
	p.queue.Finish(batch, took, time.Now())
	<-p.slots
}

// Close rejects new proposals. Proposals that are already queued are still processed.
func (p *proposer) Close() { p.queue.StartDraining() }

func (p *proposer) rejectQueued() {
	p.Close()
	replyWithError(p.queue.Close(), ErrShuttingDown)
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
