package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// applyStallLimit is how long the state machine may work without finishing an entry before a
	// leader looks for a successor. It is also the time between two attempts.
	applyStallLimit = 10 * time.Second
	// maxTickDelay is how late a check may run and still count. A later one shows that the process
	// was suspended or short of CPU time, which explains a lack of progress.
	maxTickDelay = 250 * time.Millisecond
	// giveWayTimeout limits the transfer of a stuck leader.
	giveWayTimeout = 5 * time.Second
)

// activity is what one check has observed since the previous one.
type activity struct {
	delay time.Duration // of the check itself
	// excused is true if an entry was applied, or the node replays its log or installs a snapshot.
	excused bool
	// applying is true if Raft waits for the state machine. loopSilent is true if Raft's main loop
	// has not responded to a probe.
	applying, loopSilent bool
}

// stalls holds how long the state machine and Raft's main loop have been stuck, in sums of ticks.
type stalls struct{ apply, loop time.Duration }

func (s *stalls) observe(a activity) {
	step := pulseInterval
	if a.delay > maxTickDelay {
		step = 0
	}
	switch {
	case a.excused:
		*s = stalls{}
	case a.applying: // The loop may merely be waiting for room in the state machine's queue.
		*s = stalls{apply: s.apply + step}
	case a.loopSilent:
		*s = stalls{loop: s.loop + step}
	default:
		*s = stalls{}
	}
}

// giveWayWhenStuck lets the other nodes continue without this one if it is stuck. It runs until ctx
// is cancelled or the node has stopped.
func (r *Replica) giveWayWhenStuck(ctx context.Context) {
	var s stalls
	var responses uint64
	var applied int64
	for tick := time.Tick(pulseInterval); !r.files.Halted(); {
		var due time.Time
		select {
		case due = <-tick:
		case <-ctx.Done():
			return
		}
		before, lastResponses, lastApplied := s, responses, applied
		responses, applied = r.pulse.responses.Load(), r.machine.appliedBytes.Load()
		s.observe(activity{delay: time.Since(due), excused: applied != lastApplied || r.pulse.installing() || r.replaying(),
			applying: r.machine.busy.Load(), loopSilent: responses == lastResponses && r.pulse.probing.Load()})
		switch {
		case s.loop >= stuckAfter+r.config.Tuning.DiskStallTimeout:
			r.stopStuckLoop(s.loop)
			return
		case s.apply > before.apply && s.apply%applyStallLimit == 0:
			r.handleSlowApply(ctx, s.apply)
		}
	}
}

// stopStuckLoop ends the process, because a leader's heartbeats would otherwise prevent an election.
// A node that has lost files only halts, because its memory may be the last copy of the data.
func (r *Replica) stopStuckLoop(stuck time.Duration) {
	logGoroutines(r.config.Log)
	err := fmt.Errorf("the Raft loop has not responded for %v; restart the node, and report the logged goroutines", stuck)
	if loss := r.files.Loss(); loss != nil {
		r.config.Log.Error("the node has stopped replicating, but keeps running so that its data can be saved",
			"loss", loss, "error", err)
		r.Halt(loss)
		return
	}
	r.config.Fatal(err)
}

// handleSlowApply never exits, because a restarted node would have to apply the same entry again.
func (r *Replica) handleSlowApply(ctx context.Context, stuck time.Duration) {
	if stuck == applyStallLimit {
		logGoroutines(r.config.Log)
		r.config.Log.Error("the node has not finished applying a log entry", "for", stuck)
	}
	if r.raft.State() != raft.Leader {
		return
	}
	successor, ok := r.voterAhead(ctx)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, giveWayTimeout)
	defer cancel()
	if !r.Resign(ctx, successor, "applying the log is stuck") && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		// A transfer needs the Raft loop, which blocks once the state machine's queue is full.
		if err := r.Elect(successor); err != nil {
			r.config.Log.Warn("could not start an election", "at", successor, "error", err)
		}
	}
}

// voterAhead returns a voter that has applied the committed entries that this node has not. If there
// is none, the entry is slow everywhere, and a new leader would only add an interruption.
func (r *Replica) voterAhead(ctx context.Context) (id string, ok bool) {
	index := r.reads.lastCommand(r.raft.CommitIndex())
	if index == 0 {
		return "", false
	}
	for _, s := range r.successors() {
		query, cancel := context.WithTimeout(ctx, digestCheckTimeout)
		_, applied := r.config.Remotes.Digest(query, string(s.ID), index, r.digestCheck.mismatch.Load())
		cancel()
		if applied {
			return string(s.ID), true
		}
	}
	return "", false
}
