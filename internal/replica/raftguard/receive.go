package raftguard

import (
	"io"

	"github.com/hashicorp/raft"
)

// SetApplied sets the function that returns Raft's applied index. The transport uses that index to
// keep delayed RPCs from rolling back the state. SetApplied must be called right after Raft starts,
// before other nodes can send RPCs.
func (t *Transport) SetApplied(index func() uint64) { t.applied.Store(&index) }

// Hold provides backpressure while the state machine lags. It returns nil if a request with entries
// may reach Raft, and otherwise a function that waits for a limited time. The request then fails
// with that function's error, or is decided again. Other RPCs continue meanwhile.
type Hold func() (wait func() error)

// SetHold sets the Hold for all later requests.
func (t *Transport) SetHold(hold Hold) { t.hold.Store(&hold) }

func (t *Transport) lastApplied() uint64 {
	if index := t.applied.Load(); index != nil {
		return (*index)()
	}
	return 0
}

// Consumer returns the channel on which Raft receives RPCs. Entries and snapshots that this node
// has already applied are filtered out.
func (t *Transport) Consumer() <-chan raft.RPC {
	t.forwardOnce.Do(func() { go t.forward() })
	return t.consumer
}

// Close implements raft.WithClose. It stops the goroutine that Consumer started, and waits for any
// announcement in flight, as Raft does for its own requests.
func (t *Transport) Close() error {
	t.closeOnce.Do(func() { close(t.closed) })
	defer t.announcer.stop()
	return t.Inner.Close()
}

// RejectRPCs makes incoming RPCs fail. Call it once, if the process outlives Raft. Each RPC would
// otherwise hold its connection forever.
func (t *Transport) RejectRPCs() { close(t.rejecting) }

// forward passes incoming RPCs to Raft until Close is called. The inner transport never closes its
// channel.
func (t *Transport) forward() {
	for {
		select {
		case rpc := <-t.Inner.Consumer():
			t.receive(rpc)
		case rpc := <-t.released:
			t.receive(rpc)
		case request := <-t.campaigns:
			t.campaign(request)
		case <-t.closed:
			return
		}
	}
}

func (t *Transport) receive(rpc raft.RPC) {
	switch req := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		// A leader sends a commit index only if the entries up to that index are on its own disk.
		t.onConfirmed(raft.ServerID(req.ID), req.LeaderCommitIndex)
		if wait := t.waitBefore(req); wait != nil {
			go t.releaseAfter(wait, rpc)
			return
		}
		rpc.Command = t.trimApplied(req)
	case *raft.InstallSnapshotRequest:
		if t.isStaleSnapshot(req) {
			go discardSnapshot(rpc, req.Term) // drain the snapshot without blocking other RPCs
			return
		}
		if t.filter != nil {
			rpc.Reader = t.filter(rpc.Reader)
		}
		defer t.awaitInstall(req)
	case *raft.RequestPreVoteRequest:
		rpc.Command = t.admitPreVote(req)
	case *raft.RequestVoteRequest:
		rpc.Command = t.admitVote(req)
	}
	t.deliver(rpc)
}

// waitBefore returns the wait that the Hold imposes on a request, or nil if it may reach Raft now.
func (t *Transport) waitBefore(req *raft.AppendEntriesRequest) (wait func() error) {
	hold := t.hold.Load()
	if hold == nil || len(req.Entries) == 0 {
		return nil
	}
	return (*hold)()
}

// awaitInstall returns once Raft has finished with the snapshot that it was just given. Until then,
// trimApplied would use the old applied index, and Raft would append a delayed request's entries to
// the log that the snapshot has emptied. Raft accepts one RPC at a time, and ignores one without a term.
func (t *Transport) awaitInstall(req *raft.InstallSnapshotRequest) {
	ignored := &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader}
	t.deliver(raft.RPC{Command: ignored, RespChan: make(chan raft.RPCResponse, 1)})
}

// releaseAfter returns a request to forward, because isStaleSnapshot relies on being the only sender.
func (t *Transport) releaseAfter(wait func() error, rpc raft.RPC) {
	if err := wait(); err != nil {
		rpc.Respond(nil, err)
		return
	}
	select {
	case t.released <- rpc:
	case <-t.closed:
		rpc.Respond(nil, raft.ErrTransportShutdown)
	}
}

func (t *Transport) deliver(rpc raft.RPC) {
	select {
	case t.consumer <- rpc:
	case <-t.rejecting:
		rpc.Respond(nil, raft.ErrRaftShutdown)
	case <-t.closed:
		rpc.Respond(nil, raft.ErrTransportShutdown) // never blocks: the response channel is buffered
	}
}

// trimApplied removes from a request the entries that this node has already applied. If the
// request's previous entry has been applied too, it also disables the consistency check on that
// entry. Otherwise Raft would look these entries up in its log, where they may have been compacted
// or may conflict with a snapshot that was installed over them. Raft would then reject this request
// and every later one. Skipping the entries is safe because every leader has all entries that this
// node has applied.
func (t *Transport) trimApplied(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	applied := t.lastApplied()
	if applied < req.PrevLogEntry {
		return req
	}
	trimmed := *req // modify a copy, because the in-memory transport shares req with the sender
	trimmed.PrevLogEntry = 0
	trimmed.PrevLogTerm = 0
	appliedEntries := min(applied-req.PrevLogEntry, uint64(len(req.Entries)))
	trimmed.Entries = req.Entries[appliedEntries:]
	return &trimmed
}

// isStaleSnapshot reports whether this node has already applied or stored everything in a snapshot.
// Raft would install such a snapshot anyway. That would roll back the state, or undo the membership
// changes among the log's later entries.
func (t *Transport) isStaleSnapshot(req *raft.InstallSnapshotRequest) bool {
	if !t.acceptsSenderAsLeader(req) {
		return false
	}
	return req.LastLogIndex <= t.lastApplied() || t.logCovers(req)
}

// acceptsSenderAsLeader sends Raft a heartbeat with the snapshot's term. The response arrives only
// after Raft has processed all earlier RPCs, so the applied index and the log are then current.
func (t *Transport) acceptsSenderAsLeader(req *raft.InstallSnapshotRequest) bool {
	results := make(chan raft.RPCResponse, 1)
	heartbeat := &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term}
	t.deliver(raft.RPC{Command: heartbeat, RespChan: results})
	select {
	case result := <-results:
		response, ok := result.Response.(*raft.AppendEntriesResponse)
		return ok && response.Success
	case <-t.closed:
		return false
	}
}

// logCovers reports whether the log has a snapshot's last entry, and therefore all earlier ones.
func (t *Transport) logCovers(req *raft.InstallSnapshotRequest) bool {
	if t.logs == nil {
		return false
	}
	var entry raft.Log
	if err := t.logs.GetLog(req.LastLogIndex, &entry); err != nil {
		return false
	}
	return entry.Type != placeholder && entry.Term == req.LastLogTerm
}

// discardSnapshot drains a snapshot and responds as if it had been installed, so that the leader
// continues with the entries after it. Any other response would make the leader resend the
// snapshot.
func discardSnapshot(rpc raft.RPC, term uint64) {
	_, _ = io.Copy(io.Discard, rpc.Reader) // if the connection breaks, the response is lost too
	rpc.Respond(&raft.InstallSnapshotResponse{Term: term, Success: true}, nil)
}
