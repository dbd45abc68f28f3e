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
	// giveWayTimeout limits the transfer of a stuck leader.
	giveWayTimeout = 5 * time.Second
)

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
