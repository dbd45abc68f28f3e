// Package raftguard wraps hashicorp/raft v1.7.3 and its stores to fix safety and liveness faults.
//
// Each guard prevents a fault reproduced on that version. Numbers are hashicorp/raft issues.
//
//   - Transport, heartbeats (#695): logs diverge permanently after a partition. A connection's
//     goroutine handles a newer term's heartbeat just as the old leader stores an entry, which gets
//     a term that this node never led. Handling heartbeats in the main loop has a cost: a follower
//     is silent while it appends or installs a snapshot, so appends must be well within the lease.
//   - Transport, no pipelining (#612): replication to a follower deadlocks after one disk error.
//   - Transport, commit index: a follower applies uncommitted entries, because it accepts a commit
//     index beyond the entries that it has matched with the leader's.
//   - Transport, leadership check: a paused leader serves a stale read, because VerifyLeader counts
//     responses from non-voters and to RPCs sent before the read.
//   - Transport, delayed snapshots: a follower reverts to an old state and crashes on the next
//     write, because raft never compares a snapshot with the applied index.
//   - Transport and Paced, large RPCs: a follower behind large entries or a slow link never catches
//     up, because raft sends 64 entries per RPC with a fixed timeout, whatever their size.
//   - Transport, votes: an election times out because its only vote request used a pooled
//     connection to a restarted peer. Stand starts an election once the leader is known to be gone.
//   - VoteStore (#661): after a power failure, a node with a full log votes for one with an empty
//     log, because a vote's term and candidate are written separately.
//   - CheckedLog, CheckedStable, VerifyBolt: the stores have no checksums, so a flipped bit is
//     applied and replicated to lagging nodes, or a vote is lost.
//   - WAL: raft-wal mistakes corruption at the tail for a torn write and drops acknowledged
//     entries.
//   - WatchedLog (#503, #614): a leader with a hung disk keeps leading and stalls the cluster.
//     After a failed write the disk's state is unknown, so the process must exit. Compaction in a
//     single transaction blocks appends, so it runs in chunks.
//   - WatchedStable: raft panics if it cannot store its term, hiding that the disk failed.
//   - SnapshotGuard (#697): a follower with a conflicting log installs the same snapshot thousands
//     of times per second, or replicates uncommitted entries.
//   - Transfer (#696): after two transfers to a dead node, a later leader rejects all writes.
//   - Await (#498): futures never resolve if they race with shutdown.
//   - Notify: raft blocks unless its leadership channel is drained.
//   - VerifySnapshots, CheckedSnapshots (#85): if the latest snapshot's metadata is corrupt, a node
//     starts from an older snapshot and loses the writes in between.
//   - PrepareSnapshotDir, OpenBolt: crash leftovers fill the disk, directories are world-readable,
//     and a second process blocks forever on a locked data directory.
//   - Config: a returning node deposes the leader (no pre-vote), and a removed node shuts down.
//   - The stream layer, in package transport: receiving a snapshot from a dead peer blocks forever,
//     and so does raft's Shutdown.
//
// The wrappers nest as follows, outermost first. Ahead is an optimization rather than a guard: it
// lets the leader write its log in parallel with replication.
//
//	log:       SnapshotGuard, raft.LogCache (optional), Ahead, WatchedLog, CheckedLog, store
//	stable:    VoteStore, Ahead.Terms, WatchedStable, CheckedStable, store
//	transport: Transport, raft.NetworkTransport, Paced
package raftguard
