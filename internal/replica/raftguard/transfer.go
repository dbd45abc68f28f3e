package raftguard

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Timing limits for leadership transfers (hashicorp/raft #696).
const (
	// transferRest is the cooldown after a failed transfer. It exceeds Raft's maximum replication
	// backoff, because a transfer stays pending while Raft is backing off.
	transferRest = 15 * time.Second
	// MaxTransportTimeout is the upper limit for the Raft transport's timeout. Raft considers a
	// failed transfer finished only after its last RPC has returned or timed out.
	MaxTransportTimeout = 4 * time.Second
	// Raft's transfer-in-progress flag is probed every stuckProbeInterval. The flag is considered
	// stuck if stuckLimit consecutive probes find it set while no transfer is running. stuckLimit *
	// stuckProbeInterval exceeds MaxTransportTimeout.
	stuckProbeInterval = 2 * time.Second
	stuckLimit         = 5
	// stuckProbeTimeout bounds one probe.
	stuckProbeTimeout = time.Second
	// noSuchIndex is a log index that never holds a configuration.
	noSuchIndex = math.MaxUint64
)

// errTransferRunning means that another transfer is in progress.
var errTransferRunning = errors.New("a leadership transfer is already in progress")

// transferRestError reports that a transfer failed recently, and how much of the cooldown remains.
type transferRestError struct{ Remaining time.Duration }

func (e *transferRestError) Error() string {
	return fmt.Sprintf("the last leadership transfer failed; try again in %v", e.Remaining.Round(time.Second))
}

// StuckTransferError reports that Raft still rejects writes because of a transfer that has already
// ended.
type StuckTransferError struct{}

func (*StuckTransferError) Error() string {
	return "raft is stuck in an expired leadership transfer and rejects all writes"
}

// transferRaft is the subset of *raft.Raft that Transfer uses.
type transferRaft interface {
	LeadershipTransferToServer(id raft.ServerID, address raft.ServerAddress) raft.Future
	DemoteVoter(id raft.ServerID, prevIndex uint64, timeout time.Duration) raft.IndexFuture
	State() raft.RaftState
}

// Transfer performs leadership transfers safely: only to a responsive node, one at a time, and with
// a cooldown after a failure.
type Transfer struct {
	raft  transferRaft
	probe func(context.Context, raft.Server) error
	fatal func(error)

	mu      sync.Mutex
	running bool      // a call of To is in progress
	failed  time.Time // when the last failed transfer ended, or zero
}

// NewTransfer returns a Transfer. The probe function checks that the target responds. It should
// also check that the target has all committed entries, because Raft rejects all writes while it
// sends the missing entries, and sending them may take longer than MaxTransportTimeout (see Paced).
// The fatal function must terminate the process.
func NewTransfer(r transferRaft, probe func(context.Context, raft.Server) error, fatal func(error)) *Transfer {
	return &Transfer{raft: r, probe: probe, fatal: fatal}
}

// ErrTransferOpen means that the target may have been told to start an election, so it may still
// become the leader.
var ErrTransferOpen = errors.New("the transfer may still complete")

// To transfers leadership to a voter and blocks until the transfer ends. On failure it returns
// errTransferRunning, a *transferRestError, the probe's error, or Raft's error. Raft's error is
// combined with ErrTransferOpen unless Raft never started the transfer.
//
// If ctx is done first, the transfer counts as failed, and Raft aborts the transfer after the
// election timeout.
func (t *Transfer) To(ctx context.Context, id raft.ServerID, address raft.ServerAddress) error {
	if err := t.begin(); err != nil {
		return err
	}
	if err := t.probe(ctx, raft.Server{ID: id, Address: address}); err != nil {
		t.end(false)
		return fmt.Errorf("leadership transfer: node %s cannot take over: %w", id, err)
	}
	err := Await(ctx, t.raft.LeadershipTransferToServer(id, address))
	needsCooldown := err != nil && !errors.Is(err, raft.ErrNotLeader) // a follower never starts a transfer
	t.end(needsCooldown)
	if err == nil {
		return nil
	}
	if wasNeverStarted(err) {
		return fmt.Errorf("leadership transfer to %s: %w", id, err)
	}
	return fmt.Errorf("leadership transfer to %s: %w (%w)", id, err, ErrTransferOpen)
}

func wasNeverStarted(err error) bool {
	return errors.Is(err, raft.ErrNotLeader) ||
		errors.Is(err, raft.ErrEnqueueTimeout) ||
		errors.Is(err, raft.ErrLeadershipTransferInProgress)
}

func (t *Transfer) begin() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running {
		return errTransferRunning
	}
	cooldownLeft := transferRest - time.Since(t.failed)
	if !t.failed.IsZero() && cooldownLeft > 0 {
		return &transferRestError{cooldownLeft}
	}
	t.running = true
	return nil
}

func (t *Transfer) end(failed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running = false
	if failed {
		t.failed = time.Now()
	}
}

func (t *Transfer) idle() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.running
}

// Run watches for a stuck transfer until ctx is done, and calls fatal if it finds one. A failed
// transfer can leave Raft's transfer-in-progress flag set. Raft does not expose the flag; the
// symptom is that Raft rejects changes while no transfer is running.
func (t *Transfer) Run(ctx context.Context) {
	tick := time.NewTicker(stuckProbeInterval)
	defer tick.Stop()
	stuckProbes := 0
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if !t.stuck(ctx) {
			stuckProbes = 0
			continue
		}
		stuckProbes++
		if stuckProbes == stuckLimit {
			t.fatal(&StuckTransferError{})
		}
	}
}

// stuck probes Raft's transfer-in-progress flag once, by requesting a configuration change that
// cannot succeed. Raft checks the flag first. If the flag is clear, Raft rejects the change because
// the change's previous index does not match. Unlike a barrier, this probe writes nothing to the
// log, so an idle cluster stays idle.
func (t *Transfer) stuck(ctx context.Context) bool {
	if t.raft.State() != raft.Leader || !t.idle() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*stuckProbeTimeout)
	defer cancel()
	err := Await(ctx, t.raft.DemoteVoter("", noSuchIndex, stuckProbeTimeout))
	return errors.Is(err, raft.ErrLeadershipTransferInProgress) && t.idle()
}
