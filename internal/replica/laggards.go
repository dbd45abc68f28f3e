package replica

import (
	"io"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// After installing a snapshot, a follower counts as catching up until it is at most catchUpLag
// entries behind, or until it has accepted no entries for the duration of catchUpGrace.
const (
	catchUpLag   = 64
	catchUpGrace = 10 * time.Second
)

// laggards is a transport that tracks the followers that are catching up from a snapshot. A new
// snapshot would truncate the log entries that they need next, so they would start over.
type laggards struct {
	raftguard.Inner
	machine *machine

	mu        sync.Mutex
	sending   int                         // snapshots in flight
	replaying map[raft.ServerID]time.Time // the end of each follower's grace period
	// interrupted maps a follower to when it last got a snapshot or lost a connection, as it does in a
	// restart. The time is zero during a snapshot. The pacer deletes a follower that has caught up.
	interrupted sync.Map
}

func newLaggards(inner raftguard.Inner, m *machine) *laggards {
	return &laggards{Inner: inner, machine: m, replaying: map[raft.ServerID]time.Time{}}
}

// InstallSnapshot implements raft.Transport.
func (t *laggards) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, req *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse, content io.Reader) error {
	t.mu.Lock()
	t.sending++
	t.mu.Unlock()
	t.interrupted.Store(id, time.Time{})
	err := t.Inner.InstallSnapshot(id, target, req, resp, content)
	t.interrupted.Store(id, time.Now())
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sending--
	if err == nil && resp.Success {
		t.replaying[id] = time.Now().Add(catchUpGrace)
	}
	return err
}

// AppendEntries implements raft.Transport.
func (t *laggards) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest,
	resp *raft.AppendEntriesResponse) error {
	err := t.Inner.AppendEntries(id, target, req, resp)
	if err == nil && resp.Success && len(req.Entries) > 0 {
		t.accepted(id, req.Entries[len(req.Entries)-1].Index)
	} else if err != nil && !isApplyLag(err) {
		t.interrupted.Store(id, time.Now())
	}
	return err
}

func (t *laggards) accepted(id raft.ServerID, index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, replaying := t.replaying[id]; replaying && index+catchUpLag < t.machine.View().Index() {
		t.replaying[id] = time.Now().Add(catchUpGrace)
	} else {
		delete(t.replaying, id)
	}
}

// catchingUp reports whether any follower is receiving a snapshot or the entries after it.
func (t *laggards) catchingUp() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.replaying, func(_ raft.ServerID, until time.Time) bool { return time.Now().After(until) })
	return t.sending > 0 || len(t.replaying) > 0
}
