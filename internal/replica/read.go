package replica

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

// Limits of the reader.
const (
	// maxReads limits the number of queued reads. Further reads fail with ErrBusy. Package budget
	// admits fewer from clients, so that the reads of other nodes always fit.
	maxReads = 131072
	// readTimeout is the timeout for one round of reads. If a quorum does not respond in time, all
	// reads in the round are rejected.
	readTimeout = 2 * time.Second
)

// readRaft is the subset of *raft.Raft that the reader uses.
type readRaft interface {
	VerifyLeader() raft.Future
	CommitIndex() uint64
	AppliedIndex() uint64
	GetConfiguration() raft.ConfigurationFuture
}

// leadershipChecker confirms that this node was the leader at some point after a given time, using
// responses to RPCs that were sent after that time.
type leadershipChecker interface {
	WaitConfirmed(ctx context.Context, term uint64, since time.Time, voters func() raft.Configuration) error
}

// reader serves linearizable reads. Its Run goroutine performs one round at a time, and all reads
// that arrive during a round share the next round.
//
// On the leader, a round records the commit index and then confirms leadership: a quorum of voters
// must respond to an RPC sent after the round began (Raft thesis, section 6.4). Raft's VerifyLeader
// is not enough, because it also counts responses to older RPCs and responses from non-voters. The
// round then waits until the state machine has applied the last command up to the recorded index. A
// follower requests such an index from the leader, and waits until its own state machine reaches
// that index.
type reader struct {
	raft        readRaft
	logs        raft.LogStore
	leaderCheck leadershipChecker
	gate        *gate
	machine     *machine
	// remote requests a read index from the leader. It fails if no leader is known.
	remote func(ctx context.Context) (index uint64, err error)
	queue  chan read
	// lastRoundStart is the start time of the last completed round, in nanoseconds relative to the
	// began field. 1 is added to the value, so that 0 means that no round has completed yet.
	lastRoundStart atomic.Int64
	began          time.Time // reference time for lastRoundStart
	// syncedEpoch identifies the most recent leader under which a readiness check completed a read.
	syncedEpoch atomic.Uint64

	counts struct{ reads, rounds atomic.Uint64 }
}

// read is a queued linearizable read. Its done callback is called exactly once and must not block.
type read struct {
	done func(*fsm.State, error)
}

func newReader(r readRaft, logs raft.LogStore, p leadershipChecker, g *gate, m *machine, remote func(context.Context) (uint64, error)) *reader {
	return &reader{raft: r, logs: logs, leaderCheck: p, gate: g, machine: m, remote: remote,
		queue: make(chan read, maxReads), began: time.Now()}
}

// Read calls done with a view that includes every write acknowledged before this call.
func (r *reader) Read(done func(*fsm.State, error)) {
	select {
	case r.queue <- read{done}:
	default:
		done(nil, ErrBusy)
	}
}

// Run performs read rounds until ctx is done.
func (r *reader) Run(ctx context.Context) {
	for {
		select {
		case first := <-r.queue:
			reads := r.nextBatch(first)
			r.counts.reads.Add(uint64(len(reads)))
			r.counts.rounds.Add(1)
			view, err := r.round(ctx)
			completeReads(reads, view, err)
		case <-ctx.Done():
			r.rejectQueued()
			return
		}
	}
}

func (r *reader) nextBatch(first read) []read {
	reads := append(make([]read, 0, 1+len(r.queue)), first)
	for {
		select {
		case x := <-r.queue:
			reads = append(reads, x)
		default:
			return reads
		}
	}
}

func completeReads(reads []read, view *fsm.State, err error) {
	for _, x := range reads {
		x.done(view, err)
	}
}

func (r *reader) rejectQueued() {
	for {
		select {
		case x := <-r.queue:
			x.done(nil, ErrShuttingDown)
		default:
			return
		}
	}
}

// round returns a view that was current at some point during the call.
func (r *reader) round(ctx context.Context) (*fsm.State, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	since := time.Now()
	index, err := r.index(ctx, since)
	if err != nil {
		return nil, err
	}
	view, err := r.machine.WaitApplied(ctx, index)
	if err != nil {
		return nil, ErrNotReady
	}
	r.lastRoundStart.Store(int64(since.Sub(r.began)) + 1)
	return view, nil
}

// index returns the command index that a view must reach to include every write that was
// acknowledged before the given time.
func (r *reader) index(ctx context.Context, since time.Time) (uint64, error) {
	term, ok := r.gate.leading()
	if !ok {
		return r.remote(ctx)
	}
	commit := r.raft.CommitIndex()
	r.raft.VerifyLeader() // only triggers heartbeats; its result cannot be trusted
	if err := r.leaderCheck.WaitConfirmed(ctx, term, since, r.voters); err != nil {
		return 0, ErrNotReady
	}
	return r.lastCommand(commit), nil
}

// Age returns an upper bound on the staleness of the local state: the time since the last completed
// round began. known is false before the first round.
func (r *reader) Age() (age time.Duration, known bool) {
	at := r.lastRoundStart.Load()
	if at == 0 {
		return 0, false
	}
	return time.Since(r.began.Add(time.Duration(at - 1))), true
}

func (r *reader) voters() raft.Configuration {
	return r.raft.GetConfiguration().Configuration()
}

// lastCommand returns the index of the last unapplied command at or before the given commit index,
// or 0 if there is none. No-op and barrier entries never reach the state machine, so waiting for
// their indexes could block forever.
func (r *reader) lastCommand(commit uint64) uint64 {
	var l raft.Log
	for i := commit; i > r.machine.View().Index(); i-- {
		if err := r.logs.GetLog(i, &l); err != nil && r.raft.AppliedIndex() < i {
			return i // the entry is in a snapshot that was received but is not restored yet
		} else if err != nil {
			return 0 // the entry was compacted, so the state already includes it
		}
		if l.Type == raft.LogCommand {
			return i
		}
	}
	return 0
}

// remoteIndex requests a read index from the leader. It is used when this node is not the leader.
func (r *Replica) remoteIndex(ctx context.Context) (uint64, error) {
	ctx, cancel := r.UntilNextLeader(ctx)
	defer cancel()
	leader := r.OtherLeader()
	if leader == "" {
		return 0, ErrNotLeader
	}
	index, err := r.config.Remotes.ReadIndex(ctx, leader)
	if err != nil {
		r.config.Log.Debug("read index request to the leader failed", "leader", leader, "error", err)
		return 0, ErrNotReady
	}
	return index, nil
}

// ReadIndex performs a read round and returns the resulting index. It fails unless this node is the
// leader, because forwarding the request again could create a loop.
func (r *Replica) ReadIndex(ctx context.Context) (uint64, error) {
	if err := r.Leads(); err != nil {
		return 0, err
	}
	r.transport.HurryAnnouncements()
	view, err := r.Newest(ctx)
	if err != nil {
		return 0, err
	}
	return view.Index(), nil
}

// Newest is the blocking form of Read. It returns the view, or context.Cause(ctx) if ctx is done
// first.
func (r *Replica) Newest(ctx context.Context) (*fsm.State, error) {
	type result struct {
		view *fsm.State
		err  error
	}
	done := make(chan result, 1)
	r.Read(func(view *fsm.State, err error) { done <- result{view, err} })
	select {
	case a := <-done:
		return a.view, a.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
