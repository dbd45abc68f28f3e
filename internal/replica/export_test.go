package replica

import (
	"context"
	"errors"
	"math"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

// Internals exported for the cluster tests in package replica_test.

const (
	AuditEvery      = digestCheckInterval
	ClockAhead      = clockAhead
	ClockMaxPass    = clockMaxStep
	ReplayAtStop    = replayAtStop
	ReplayLimit     = replayLimit
	ReplaySnapshots = replaySnapshots
)

var (
	Every     = every
	ErrAlarm  = errAlarm
	ErrBehind = errBehind
)

// CorruptState corrupts the digest that the replica reports for an entry, as a flipped bit in its
// state would.
func (r *Replica) CorruptState(index, bits uint64) bool {
	sum, known := r.machine.digests.at(index)
	if known {
		r.machine.digests.add(index, sum^bits, false)
	}
	return known
}

// SendSnapshot sends an empty snapshot to a node.
func (r *Replica) SendSnapshot(to string) error {
	return r.transport.InstallSnapshot(raft.ServerID(to), raft.ServerAddress(to), &raft.InstallSnapshotRequest{}, &raft.InstallSnapshotResponse{}, strings.NewReader(""))
}

// AlarmStands reports whether the last digest comparison found no quorum, even if an operator has
// cleared the alarm.
func (r *Replica) AlarmStands() bool { return r.digestCheck.mismatch.Load() }

// Trust replaces the leadership check used by linearizable reads.
func (r *Replica) Trust(p leadershipChecker) { r.reads.leaderCheck = p }

// VerifyLeader calls Raft's own VerifyLeader.
func (r *Replica) VerifyLeader() error { return r.raft.VerifyLeader().Error() }

// Transferring reports whether Raft rejects entries because of a leadership transfer. It asks for
// a change that cannot succeed, so it writes nothing.
func (r *Replica) Transferring() bool {
	err := r.raft.DemoteVoter("", math.MaxUint64, time.Second).Error()
	return errors.Is(err, raft.ErrLeadershipTransferInProgress)
}

// BestVoter returns the voter that this node would transfer leadership to.
func (r *Replica) BestVoter(ctx context.Context) (id string, ok bool) {
	best, ok := r.bestVoter(r.clocks.compareClocks(ctx))
	return string(best.ID), ok
}

// Disowned reports whether a node of the given cluster would consider itself removed, based on the
// responses of its peers, x0 and x1.
func (r *Replica) Disowned(ctx context.Context, cluster fsm.ID, others Remotes) bool {
	k := &Replica{config: r.config, raft: r.raft, machine: r.machine}
	k.config.Peers, k.config.Remotes = twoPeers{r.config.Peers, cluster}, others
	return k.leaderConfirmsRemoval(ctx)
}

// CatchesUp reports whether the state machine applies all commands up to the given commit index
// within applyTimeout.
func (r *Replica) CatchesUp(commit uint64) bool {
	ctx, cancel := context.WithTimeout(context.Background(), applyTimeout)
	defer cancel()
	return r.awaitApplied(ctx, commit)
}

// Applied adds a duration to the estimated replay time. Tests need this method because applying
// entries takes no time on synctest's fake clock.
func (r *Replica) Applied(took time.Duration) { r.machine.replay.applied(took) }

type twoPeers struct {
	Peers
	cluster fsm.ID
}

func (p twoPeers) Cluster() fsm.ID { return p.cluster }

func (twoPeers) Records() []fsm.Node {
	return []fsm.Node{{ID: "x0", ClientAddress: "x0:1"}, {ID: "x1", ClientAddress: "x1:1"}}
}

// Demote makes a voter a non-voter.
func (r *Replica) Demote(id string) error { return r.raft.DemoteVoter(raft.ServerID(id), 0, 0).Error() }

// WithMembershipLock runs f and blocks membership changes until f returns.
func (r *Replica) WithMembershipLock(ctx context.Context, f func() error) error {
	return r.withMembershipLock(ctx, f)
}
