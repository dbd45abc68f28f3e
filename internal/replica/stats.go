package replica

import (
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/replica/watch"
)

// Stats is a point-in-time copy of a replica's counters and gauges.
type Stats struct {
	Leader                                bool
	Term, CommitIndex, AppliedIndex       uint64
	LastLogIndex, SnapshotIndex           uint64
	Proposals, Entries, Refusals, Unknown uint64
	Reads, ReadRounds                     uint64
	Queued                                int
	LastDiskWrite                         time.Duration
	DigestAlarms, Restores                uint64
	DigestAlarm, ClockAlarm               bool
	ClockAhead                            time.Duration
	// ClockMarkAhead is the result of [ClockMonitor.MarkAhead].
	ClockMarkAhead time.Duration
	// DigestsCompared is the result of LastDigestComparison.
	DigestsCompared time.Time
	// LeaderChanges counts how often this node learned of a new leader, including the first leader.
	LeaderChanges uint64
	// UnreachableMembers counts the members that do not respond to this node as their leader.
	UnreachableMembers int
	// MemberLags is empty unless this node is the leader.
	MemberLags []MemberLag
	// SnapshotAt is when this process last took, received or restored a snapshot, or zero if it
	// never has. SnapshotTook is how long that took.
	SnapshotAt   time.Time
	SnapshotTook time.Duration
	// SnapshotFailures counts the snapshots that this process failed to write.
	SnapshotFailures uint64
	// Snapshot describes the newest snapshot.
	Snapshot Snapshot
	// Replay is the estimated time that a restart needs to apply the entries after the newest
	// snapshot.
	Replay  time.Duration
	Archive ArchiveStats
	Watches watch.Stats
}

// Stats returns the replica's current statistics.
func (r *Replica) Stats() Stats {
	at, took, snapshot := r.machine.replay.newest()
	recorded, _ := strconv.ParseUint(r.raft.Stats()["last_snapshot_index"], 10, 64) // always a number
	return Stats{
		Leader: r.raft.State() == raft.Leader,
		Term:   r.raft.CurrentTerm(), CommitIndex: r.raft.CommitIndex(), AppliedIndex: r.View().Index(), LastLogIndex: r.raft.LastIndex(),
		Proposals: r.proposer.counts.proposals.Load(), Entries: r.proposer.counts.entries.Load(),
		Refusals: r.proposer.counts.refused.Load(), Unknown: r.proposer.counts.unknown.Load(),
		Reads: r.reads.counts.reads.Load(), ReadRounds: r.reads.counts.rounds.Load(),
		Queued: r.proposer.queue.Len(), LastDiskWrite: r.watched.LastWrite(),
		DigestAlarms: r.digestCheck.alarms.Load(), DigestAlarm: r.digestCheck.alarm(), Restores: r.machine.restores.Load(),
		ClockAlarm: r.clocks.alarm.Load(), ClockAhead: time.Duration(r.clocks.ahead.Load()), ClockMarkAhead: r.clocks.MarkAhead(),
		SnapshotAt: at, SnapshotTook: took, Snapshot: snapshot, SnapshotFailures: r.snapshotter.failures.Load(),
		Archive: r.machine.archiveStats(), Watches: r.Watches().Stats(), UnreachableMembers: r.unreachableMembers(),
		Replay: r.machine.replay.cost(), LeaderChanges: r.leaderChanges.Load(), DigestsCompared: r.LastDigestComparison(),
		MemberLags: r.memberLags(), SnapshotIndex: recorded,
	}
}

// LogOnDisk returns the first and last index of the log on disk, or zeros if it is empty.
func (r *Replica) LogOnDisk() (first, last uint64, err error) { return raftguard.Bounds(r.watched) }

// NewestSnapshot returns the last index included in the newest snapshot on disk, or 0 if there is
// none.
func (r *Replica) NewestSnapshot() (uint64, error) {
	list, err := r.config.Stores.Snapshots.List()
	if err != nil || len(list) == 0 {
		return 0, err
	}
	return list[0].Index, nil
}

// Role returns this node's Raft role: "leader", "candidate" or "follower".
func (r *Replica) Role() string {
	switch r.raft.State() {
	case raft.Leader:
		return "leader"
	case raft.Candidate:
		return "candidate"
	}
	return "follower"
}
