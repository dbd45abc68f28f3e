package sim

import (
	"context"
	"io"
	"math/rand/v2"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica"
)

// latency describes a disk operation that is sometimes slow: one in so many, for up to a limit.
type latency struct {
	oneIn int
	limit time.Duration
}

// A crash or an RPC can interrupt each of these operations. None of them holds a mutex.
var (
	beforeAppend = latency{20, 100 * time.Millisecond}
	afterAppend  = latency{200, 600 * time.Millisecond}
	// A follower's own snapshot is slowest, so that one from the leader can overtake it.
	followerSnapshot = latency{1, 4 * time.Second}
	leaderSnapshot   = latency{4, 500 * time.Millisecond}
	snapshotInstall  = latency{1, time.Second}
	snapshotSync     = latency{4, 300 * time.Millisecond}
	snapshotLoad     = latency{4, 500 * time.Millisecond}
)

// slowDisks makes the nodes' disks take virtual time until ctx is done.
func (w *world) slowDisks(ctx context.Context) { w.slowDisksWhile.Store(&ctx) }

// disk wraps the stores of one process.
type disk struct {
	*world
	member *member
	// stopping ends all delays, because a stopping node abandons a snapshot between two real writes.
	stopping <-chan struct{}
}

func (d disk) delay(l latency) {
	if ctx := d.slowDisksWhile.Load(); ctx != nil && rand.N(l.oneIn) == 0 {
		select {
		case <-time.After(rand.N(l.limit)):
		case <-(*ctx).Done():
		case <-d.stopping:
		}
	}
}

func (d disk) wrap(s replica.Stores) replica.Stores {
	s.Logs, s.Snapshots = diskLog{s.Logs, s.Stable, d}, diskSnapshots{s.Snapshots, d}
	return s
}

// diskLog delays appends. It also reports at once the appends after which a node could not restart,
// because a compaction or an election usually removes the evidence before the next crash.
type diskLog struct {
	raft.LogStore
	terms raft.StableStore
	disk  disk
}

func (l diskLog) IsMonotonic() bool { return l.LogStore.(raft.MonotonicLogStore).IsMonotonic() }

func (l diskLog) StoreLogs(logs []*raft.Log) error {
	l.disk.delay(beforeAppend)
	defer l.disk.delay(afterAppend)
	id, first, newest := l.disk.member.id, logs[0], logs[len(logs)-1]
	if last, err := l.LastIndex(); err == nil && last > 0 && first.Index > last+1 {
		l.disk.violation("%s appended entry %d to a log that ends at %d", id, first.Index, last)
	}
	if term, err := l.terms.GetUint64([]byte("CurrentTerm")); err == nil && newest.Term > term {
		l.disk.violation("%s stored an entry of term %d in term %d", id, newest.Term, term)
	}
	return l.LogStore.StoreLogs(logs)
}

type diskSnapshots struct {
	raft.SnapshotStore
	disk disk
}

func (s diskSnapshots) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, t)
	if err != nil {
		return nil, err
	}
	switch stats := s.disk.member.stats(); {
	case index > stats.AppliedIndex:
		s.disk.retransmitTo(s.disk.member.id) // Chance alone would rarely choose this moment.
		s.disk.delay(snapshotInstall)
	case stats.Leader:
		s.disk.delay(leaderSnapshot)
	default:
		s.disk.delay(followerSnapshot)
	}
	return diskSink{sink, s.disk}, nil
}

func (s diskSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	defer s.disk.delay(snapshotLoad)
	return s.SnapshotStore.Open(id)
}

type diskSink struct {
	raft.SnapshotSink
	disk disk
}

func (s diskSink) Close() error {
	defer s.disk.delay(snapshotSync)
	return s.SnapshotSink.Close()
}
