// Package raftguard wraps hashicorp/raft v1.7.3 and its stores to fix safety and liveness faults.
// Version 1.8.0 fixes none of them; docs/internals/design-notes.md explains why it is not used.
//
// Each guard below prevents a fault that was reproduced on v1.7.3. Each item names the guard and
// then describes the fault. The numbers refer to hashicorp/raft issues.
//
//   - Transport, heartbeats (#695): logs diverge permanently after a partition. A connection's
//     goroutine handles a heartbeat from a newer term just as the old leader stores an entry. The
//     entry then gets a term in which this node was never the leader. The guard handles heartbeats
//     in the main loop, which has a cost: a follower does not respond while it appends entries or
//     installs a snapshot, so appends must finish well within the leader lease.
//   - Transport, no pipelining (#612): replication to a follower deadlocks after one disk error.
//   - Transport, commit index: a follower applies uncommitted entries, because it accepts a commit
//     index beyond the entries that it has matched against the leader's log.
//   - Transport, leadership check: a paused leader serves a stale read, because VerifyLeader counts
//     responses from non-voters, as well as responses to RPCs that were sent before the read.
//   - Transport, delayed snapshots: a follower reverts to an old state and crashes on the next
//     write, because Raft never compares a snapshot's index with the applied index.
//   - Transport, redundant snapshots: a removed member becomes a voter again. Raft keeps the entries
//     that follow an installed snapshot, but forgets the membership changes among them.
//   - Transport, deposed leader: a follower's log has a later term than the follower itself, because
//     a former leader's replication reads its successor's entries and sends them under the old term.
//   - Transport and Paced, large RPCs: a follower that is missing large entries or has a slow link
//     never catches up, because Raft sends 64 entries per RPC with a fixed timeout, regardless of
//     their size.
//   - Transport, small entries: a distant follower falls further and further behind, because it
//     receives only 64 entries per round trip.
//   - Transport, Hold: followers that apply more slowly than the leader depose it, because a full
//     apply queue blocks their main loops.
//   - Transport, votes: an election times out because its only vote request used a pooled
//     connection to a restarted peer. Transport.Stand starts an election once the leader is known
//     to be gone.
//   - Transport, candidates: a quorum elects no leader, because a node that has missed a promotion
//     denies its vote to the new voter, which has the longest log.
//   - Transport, non-voters: a quorum elects no leader, because it needs the vote of a removed node
//     or non-voter that alone has the last entry. That node denies its vote, and cannot campaign.
//   - Transport, announcements: a follower's reads and watches wait for a timer, because Raft sends
//     a new commit index only with the next entry or after its CommitTimeout.
//   - VoteStore (#661): after a power failure, a node with a full log votes for a node with an
//     empty log, because a vote's term and candidate are written separately.
//   - CheckedLog, CheckedStable, VerifyBolt: the stores have no checksums, so an entry with a
//     flipped bit is applied and replicated to lagging nodes, or a vote is lost.
//   - WAL: raft-wal mistakes corruption at the tail for a torn write and drops acknowledged
//     entries.
//   - WatchedLog (#503, #614): a leader with a hung disk remains the leader and stalls the cluster.
//     After a failed write the disk's state is unknown, so the process must exit. Compaction in a
//     single transaction blocks appends, so the guard compacts in chunks.
//   - WatchedStable: Raft panics if it cannot store its term, which hides the disk failure.
//   - SnapshotGuard (#697): a follower with a conflicting log installs the same snapshot thousands
//     of times per second, or replicates uncommitted entries.
//   - Transfer (#696): after two transfers to a dead node, a later leader rejects all writes.
//   - Await (#498): futures never resolve if they race with shutdown.
//   - Notify: Raft blocks unless its leadership channel is drained.
//   - VerifySnapshots, CheckedSnapshots (#85): if the latest snapshot's metadata is corrupt or
//     unreadable, a node starts from an older snapshot and loses the writes in between.
//   - PrepareSnapshotDir, OpenBolt: files left by crashes fill the disk, directories are
//     world-readable, and a second process blocks forever on a locked data directory.
//   - Config: without pre-vote, a returning node deposes the leader. Raft also shuts itself down on
//     a removed node.
//   - Snapshot order (#248), in package replica: a follower's last index falls if its own
//     snapshot completes after it has installed a newer one.
//   - The stream layer, in package transport: receiving a snapshot from a dead peer blocks forever,
//     and so does Raft's Shutdown.
//
// The wrappers nest as follows, outermost first. The Ahead wrapper is an optimization rather than a
// guard: it lets the leader write its log in parallel with replication.
//
//	log:       SnapshotGuard, raft.LogCache (optional), Ahead, WatchedLog, CheckedLog, store
//	stable:    VoteStore, Ahead.Terms, WatchedStable, CheckedStable, store
//	transport: Transport, raft.NetworkTransport, Paced
package raftguard
