package replica

import (
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// reconnectTransport resumes replication as soon as a follower is reachable again. Raft doubles its
// backoff after each failed message, up to 10 s. This transport therefore waits until a heartbeat
// succeeds before it reports a failure to Raft, so that an outage of any length counts as only one
// failure.
type reconnectTransport struct {
	raftguard.Inner
	// leadsMember reports whether this node is the leader of the given term and the given node is a
	// member. The field is nil until Raft has started.
	leadsMember atomic.Pointer[func(id raft.ServerID, term uint64) bool]

	mu         sync.Mutex
	heartbeats map[raft.ServerID]*heartbeatResult // pending result of the next heartbeat to each peer
	stopOnce   sync.Once
	stopped    chan struct{}
}

// heartbeatResult is the result of a heartbeat that has not completed yet.
type heartbeatResult struct {
	done      chan struct{}
	succeeded bool // valid once done is closed
}

func newReconnectTransport(inner raftguard.Inner) *reconnectTransport {
	return &reconnectTransport{Inner: inner, heartbeats: map[raft.ServerID]*heartbeatResult{}, stopped: make(chan struct{})}
}

// AppendEntries implements raft.Transport.
func (c *reconnectTransport) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := c.Inner.AppendEntries(id, target, req, resp)
	for isApplyLag(err) && c.replicatesTo(id, req.Term) { // The follower has already waited.
		err = c.Inner.AppendEntries(id, target, req, resp)
	}
	if req.PrevLogEntry == 0 && len(req.Entries) == 0 {
		c.completeHeartbeat(id, err == nil)
		return err
	}
	if err != nil {
		c.awaitHeartbeat(id, req.Term)
	}
	return err
}

func (c *reconnectTransport) replicatesTo(id raft.ServerID, term uint64) bool {
	select {
	case <-c.stopped:
		return false
	default:
		leadsMember := c.leadsMember.Load()
		return leadsMember != nil && (*leadsMember)(id, term)
	}
}

// InstallSnapshot implements raft.Transport.
func (c *reconnectTransport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, content io.Reader) error {
	err := c.Inner.InstallSnapshot(id, target, req, resp, content)
	if err != nil {
		// The wait is unbounded, and an open snapshot keeps its file and its archived messages on
		// disk. Raft closes the snapshot again and ignores the result.
		if snapshot, ok := content.(io.Closer); ok {
			_ = snapshot.Close()
		}
		c.awaitHeartbeat(id, req.Term)
	}
	return err
}

// nextHeartbeat returns the pending result of the next heartbeat to a node.
func (c *reconnectTransport) nextHeartbeat(id raft.ServerID) *heartbeatResult {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.heartbeats[id]
	if b == nil {
		b = &heartbeatResult{done: make(chan struct{})}
		c.heartbeats[id] = b
	}
	return b
}

func (c *reconnectTransport) completeHeartbeat(id raft.ServerID, succeeded bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if b := c.heartbeats[id]; b != nil {
		b.succeeded = succeeded
		close(b.done)
		delete(c.heartbeats, id)
	}
}

// leadershipRecheckInterval is how often awaitHeartbeat checks that this node is still the leader
// and that the peer is still a member. The check is needed because Raft gives no notice when it
// stops sending heartbeats.
const leadershipRecheckInterval = 5 * time.Second

// awaitHeartbeat blocks until one of Raft's periodic heartbeats reaches a peer. It returns early if
// this node loses leadership, the peer is removed, or the transport is stopped.
func (c *reconnectTransport) awaitHeartbeat(id raft.ServerID, term uint64) {
	for {
		b := c.nextHeartbeat(id)
		if !c.replicatesTo(id, term) {
			return
		}
		select {
		case <-b.done:
			if b.succeeded {
				return
			}
		case <-time.After(leadershipRecheckInterval):
		case <-c.stopped:
			return
		}
	}
}

// stop unblocks all waiting senders, because Raft's shutdown waits for them.
func (c *reconnectTransport) stop() { c.stopOnce.Do(func() { close(c.stopped) }) }

func (r *Replica) leadsMember(id raft.ServerID, term uint64) bool {
	_, member := r.memberByID(string(id))
	return member && r.raft.State() == raft.Leader && r.raft.CurrentTerm() == term
}
