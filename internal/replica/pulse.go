package replica

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

const (
	pulseInterval = time.Second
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

// watchPulse measures how long probeRaft is held up, until ctx is cancelled.
func (r *Replica) watchPulse(ctx context.Context) {
	go r.probeRaft(ctx) // It is not awaited, because a probe of a busy loop ends only with Raft.
	p := &r.pulse
	var responses, rounds uint64
	var view *fsm.State
	for tick := time.Tick(pulseInterval); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		lastResponses, lastRounds, lastView, wasLive := responses, rounds, view, r.Live() == nil
		responses, rounds, view = p.responses.Load(), p.rounds.Load(), r.View()
		extend(&p.busy, responses == lastResponses && p.probing.Load())
		extend(&p.stuck, rounds == lastRounds && view == lastView && !p.installing() && !r.replaying())
		if err := r.Live(); err != nil && wasLive {
			r.config.Log.Error("the node is stuck", "error", err)
		}
	}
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

// extend adds one tick to a duration if its condition still holds, and resets it otherwise.
func extend(duration *atomic.Int64, holds bool) {
	if holds {
		duration.Add(int64(pulseInterval))
	} else {
		duration.Store(0)
	}
}
