package replica

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/fsm"
)

const (
	pulseInterval = time.Second
	// maxTickDelay is how late a tick may run and still count. A later one shows that the process
	// was suspended or short of CPU time, which explains a lack of progress.
	maxTickDelay = 250 * time.Millisecond
	// unreadyAfter is how long Raft's main loop may be busy before the node is not ready.
	unreadyAfter = 5 * time.Second
	// stuckAfter is how long Raft may make no progress, beyond the disk stall timeout, before the
	// node asks for a restart.
	stuckAfter = 20 * time.Second
)

// pulse tracks whether Raft's main loop and its apply goroutine are running. Heartbeats do not show
// that: a leader sends them from other goroutines, and so keeps its leadership while it is stuck.
//
// The durations are sums of ticks, so that a pause of the whole process does not count.
type pulse struct {
	// probing reports that a probe is waiting for the main loop.
	probing atomic.Bool
	// responses counts the responses of the main loop. A round is a response, followed by applying
	// everything that was committed at that time.
	responses, rounds atomic.Uint64
	// snapshotReads counts the main loop's reads of incoming snapshots. The loop has finished with
	// the first installedReads of them.
	snapshotReads, installedReads atomic.Uint64
	// busy is how long the main loop has not responded. stuck is how long nothing has progressed.
	busy, stuck atomic.Int64

	// Only the caller of observe uses the remaining fields.
	last activity
	// applyStall and loopStall are how long the state machine or the main loop has been to blame.
	applyStall, loopStall time.Duration
}

// activity is the state of the main loop and the state machine at one tick.
type activity struct {
	responses, rounds uint64
	appliedBytes      int64
	view              *fsm.State
	// applying is true if Raft waits for the state machine. catchingUp is true if the node replays
	// its log or installs a snapshot.
	probing, applying, catchingUp bool
}

// observe updates the durations at a tick that has run with the given delay.
func (p *pulse) observe(now activity, delay time.Duration) {
	extend := func(d time.Duration, holds bool) time.Duration {
		switch {
		case !holds:
			return 0
		case delay > maxTickDelay:
			return d
		}
		return d + pulseInterval
	}
	silent := now.probing && now.responses == p.last.responses
	stuck := !now.catchingUp && now.rounds == p.last.rounds && now.view == p.last.view
	stalled := !now.catchingUp && now.appliedBytes == p.last.appliedBytes
	p.busy.Store(int64(extend(time.Duration(p.busy.Load()), silent)))
	p.stuck.Store(int64(extend(time.Duration(p.stuck.Load()), stuck)))
	p.applyStall = extend(p.applyStall, stalled && now.applying)
	// While an entry is applied, the loop may merely be waiting for room in the state machine's queue.
	p.loopStall = extend(p.loopStall, stalled && silent && !now.applying)
	p.last = now
}

// installing reports whether the main loop is receiving or restoring a snapshot.
func (p *pulse) installing() bool { return p.snapshotReads.Load() != p.installedReads.Load() }

// snapshotReader counts the reads of an incoming snapshot.
type snapshotReader struct {
	io.Reader
	pulse *pulse
}

// Read implements io.Reader.
func (s snapshotReader) Read(b []byte) (int, error) {
	s.pulse.snapshotReads.Add(1)
	return s.Reader.Read(b)
}

// Responsive returns an error if Raft's main loop has been busy for a while, whatever the reason, or
// if the node accepts no entries because it has applied none for as long.
func (r *Replica) Responsive() error {
	busy, stuck := time.Duration(r.pulse.busy.Load()), time.Duration(r.pulse.stuck.Load())
	switch {
	case stuck >= unreadyAfter && r.applyLag.overdue():
		return fmt.Errorf("no log entry has been applied for %v", stuck)
	case busy < unreadyAfter:
		return nil
	case r.pulse.installing():
		return fmt.Errorf("installing a snapshot for %v", busy)
	}
	return fmt.Errorf("the Raft loop has not responded for %v", busy)
}

// Live returns an error if Raft is stuck, so that only a restart can help. A lost quorum, a replay
// and a snapshot install are not errors, however long they take.
func (r *Replica) Live() error {
	if r.files.Loss() != nil {
		return nil // A restart would destroy what may be the last copy of the data.
	}
	if stuck := time.Duration(r.pulse.stuck.Load()); stuck >= stuckAfter+r.config.Tuning.DiskStallTimeout {
		return fmt.Errorf("no progress in Raft for %v; restart the node, and report the logged goroutines", stuck)
	}
	return nil
}

// probeRaft runs one round after another, until ctx is cancelled.
func (r *Replica) probeRaft(ctx context.Context) {
	p := &r.pulse
	for {
		select {
		case <-time.After(pulseInterval):
		case <-ctx.Done():
			return
		}
		reads := p.snapshotReads.Load()
		p.probing.Store(true)
		// Raft has no ping. A bootstrap without members is the one request that the main loop
		// rejects in every role, with no side effect and no need for a quorum.
		_ = r.raft.BootstrapCluster(raft.Configuration{}).Error()
		p.probing.Store(false)
		p.installedReads.Store(reads)
		p.responses.Add(1)
		if r.awaitApplied(ctx, r.raft.CommitIndex()) {
			p.rounds.Add(1)
		}
	}
}

// watchPulse measures how long Raft is held up, and lets the other nodes continue without this one
// if it is stuck. It runs until ctx is cancelled.
func (r *Replica) watchPulse(ctx context.Context) {
	// Nothing waits for this goroutine, because a probe of a busy Raft loop returns only when that
	// loop responds or Raft shuts down.
	go r.probeRaft(ctx)

	var transfer errgroup.Group // A transfer takes seconds, which must still be measured.
	transfer.SetLimit(1)
	p, stopped := &r.pulse, false
	for tick := time.Tick(pulseInterval); ; {
		before, wasLive := p.applyStall, r.Live() == nil
		select {
		case due := <-tick:
			p.observe(r.activity(), time.Since(due))
		case <-ctx.Done():
			_ = transfer.Wait()
			return
		}
		if err := r.Live(); err != nil && wasLive {
			r.config.Log.Error("the node is stuck", "error", err)
		}
		switch stall := p.applyStall; {
		case stopped || r.files.Halted():
		case p.loopStall >= stuckAfter+r.config.Tuning.DiskStallTimeout:
			stopped = true
			r.stopStuckLoop(p.loopStall)
		case stall > before && stall%applyStallLimit == 0:
			transfer.TryGo(func() error { r.handleSlowApply(ctx, stall); return nil })
		}
	}
}

func (r *Replica) activity() activity {
	p := &r.pulse
	return activity{responses: p.responses.Load(), rounds: p.rounds.Load(), appliedBytes: r.machine.appliedBytes.Load(),
		view: r.View(), probing: p.probing.Load(), applying: r.machine.busy.Load(), catchingUp: p.installing() || r.replaying()}
}

// replaying reports whether the node is applying entries that were in its log at startup.
func (r *Replica) replaying() bool {
	select {
	case <-r.replayed:
		return false
	default:
		return r.View().Index() < min(r.logAtStart, r.raft.CommitIndex())
	}
}
