package replica

import (
	"fmt"
	"time"

	"github.com/kvonce/kvonce/internal/replica/archive"
)

// Tuning holds the per-node settings that an operator may adjust. They do not affect replicated
// state.
type Tuning struct {
	// HeartbeatTimeout is how long a follower waits for the leader before it starts an election. It
	// must be between 200 ms and 10 s.
	HeartbeatTimeout time.Duration
	// ElectionTimeout is how long a candidate waits for votes. It must be between HeartbeatTimeout
	// and 10 s.
	ElectionTimeout time.Duration
	// LeaderLeaseTimeout is how long a leader may go without hearing from a quorum before it steps
	// down. It must not exceed HeartbeatTimeout.
	LeaderLeaseTimeout time.Duration
	// BatchRequests and BatchBytes limit the number of requests and the bytes in one log entry.
	BatchRequests, BatchBytes int
	// SnapshotEntries and SnapshotBytes trigger a snapshot once the log has grown by that many
	// entries or bytes. The minimums are 16 entries and 1 MiB.
	SnapshotEntries, SnapshotBytes uint64
	// TrailingEntries is the number of entries that stay in the log after compaction, so that
	// lagging followers can catch up. It may be 0.
	TrailingEntries uint64
	// ArchiveRecords is how many finished messages are archived at a time: 1 to 100,000.
	ArchiveRecords uint64
	// WatchHistoryBytes limits the memory used to keep recent key changes for watches. It must be
	// between 64 KiB and 1 GiB.
	WatchHistoryBytes int
	// DiskStallTimeout is how long a log write or an archive access may take before the process
	// exits: 1 s to 10 min.
	DiskStallTimeout time.Duration
}

// DefaultTuning returns values suited to a local network and a disk with an fsync latency of a few
// milliseconds. The timeouts are the shortest that caused no spurious election in ten minutes at
// tenfold CPU overload. A heartbeat timeout of 300 ms caused three.
func DefaultTuning() Tuning {
	return Tuning{
		HeartbeatTimeout: 500 * time.Millisecond, ElectionTimeout: 500 * time.Millisecond,
		LeaderLeaseTimeout: 400 * time.Millisecond,
		BatchRequests:      1024, BatchBytes: 1 << 20,
		SnapshotEntries: 32768, SnapshotBytes: 256 << 20, TrailingEntries: 1024,
		DiskStallTimeout: 10 * time.Second, ArchiveRecords: archive.BatchRecords, WatchHistoryBytes: 32 << 20,
	}
}

// Limits for HeartbeatTimeout. maxHeartbeat also limits ElectionTimeout.
const (
	minHeartbeat = 200 * time.Millisecond
	maxHeartbeat = 10 * time.Second
)

// Validate returns an error if a value is out of range. The error names the value's command-line
// flag.
func (t *Tuning) Validate() error {
	for _, r := range []struct {
		name          string
		value, lo, hi int64
	}{
		{"heartbeat-timeout", int64(t.HeartbeatTimeout), int64(minHeartbeat), int64(maxHeartbeat)},
		{"election-timeout", int64(t.ElectionTimeout), int64(t.HeartbeatTimeout), int64(maxHeartbeat)},
		{"leader-lease-timeout", int64(t.LeaderLeaseTimeout), int64(100 * time.Millisecond), int64(t.HeartbeatTimeout)},
		{"disk-stall-timeout", int64(t.DiskStallTimeout), int64(time.Second), int64(10 * time.Minute)},
	} {
		if r.value < r.lo || r.value > r.hi {
			return fmt.Errorf("--%s is %v, must be %v to %v", r.name, time.Duration(r.value), time.Duration(r.lo), time.Duration(r.hi))
		}
	}
	switch {
	case t.BatchRequests < 1 || t.BatchRequests > 1<<14:
		return fmt.Errorf("--batch-requests is %d, must be 1 to %d", t.BatchRequests, 1<<14)
	case t.BatchBytes < 1<<12 || t.BatchBytes > 4<<20:
		return fmt.Errorf("--batch-bytes is %d, must be %d to %d", t.BatchBytes, 1<<12, 4<<20)
	case t.WatchHistoryBytes < 64<<10 || t.WatchHistoryBytes > 1<<30:
		return fmt.Errorf("--watch-history-bytes is %d, must be %d to %d", t.WatchHistoryBytes, 64<<10, 1<<30)
	case t.ArchiveRecords < 1 || t.ArchiveRecords > archive.BatchRecords:
		return fmt.Errorf("--archive-records is %d, must be 1 to %d", t.ArchiveRecords, archive.BatchRecords)
	case t.SnapshotEntries < 16:
		return fmt.Errorf("--snapshot-entries is %d, must be at least 16: without snapshots the log grows without limit", t.SnapshotEntries)
	case t.SnapshotBytes < 1<<20:
		return fmt.Errorf("--snapshot-bytes is %d, must be at least %d", t.SnapshotBytes, 1<<20)
	}
	return nil
}
