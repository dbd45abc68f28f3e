package raftguard

import (
	"errors"
	"io"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Inner is a transport that also implements the optional interfaces that Raft checks for. A wrapper
// that embeds only raft.Transport would silently disable pre-vote.
type Inner interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

var (
	_ Inner = (*raft.NetworkTransport)(nil)
	_ Inner = (*raft.InmemTransport)(nil)
	_ Inner = (*Transport)(nil)
)

// Transport wraps a Raft transport and guards the RPCs that a node sends and receives. The package
// comment lists the faults that it prevents.
type Transport struct {
	Inner
	*acks
	announcer *announcer

	// These are set before Raft starts, and never change afterwards.
	mayInstall  func() error
	filter      func(io.Reader) io.Reader
	onConfirmed func(id raft.ServerID, index uint64)
	stored      func() uint64
	logs        raft.LogStore

	// These can be set while Raft is running, and are nil until then.
	applied atomic.Pointer[func() uint64]
	term    atomic.Pointer[func() uint64]
	hold    atomic.Pointer[Hold]
	raft    atomic.Pointer[raft.Raft]

	// Only the goroutine that runs forward sends on consumer. The channel is unbuffered, so a
	// completed send shows that Raft has finished the previous RPC.
	forwardOnce sync.Once
	consumer    chan raft.RPC
	campaigns   chan campaign
	released    chan raft.RPC // the requests that a Hold has delayed

	closeOnce sync.Once
	closed    chan struct{} // closed by Close
	rejecting chan struct{} // closed by Refuse
}

// NewTransport wraps a node's transport. The self argument is that node's ID.
func NewTransport(inner Inner, self raft.ServerID) *Transport {
	t := &Transport{
		Inner:       inner,
		acks:        newAcks(self),
		onConfirmed: func(raft.ServerID, uint64) {},
		stored:      func() uint64 { return math.MaxUint64 },
		consumer:    make(chan raft.RPC),
		campaigns:   make(chan campaign),
		released:    make(chan raft.RPC),
		closed:      make(chan struct{}),
		rejecting:   make(chan struct{}),
	}
	t.announcer = newAnnouncer(t)
	return t
}

// SetInstallGate sets a function that is called before a snapshot is sent to another node. If it
// returns an error, the snapshot is not sent and Raft retries later. SetInstallGate must be called
// before Raft starts.
func (t *Transport) SetInstallGate(check func() error) { t.mayInstall = check }

// SetSnapshotFilter makes Raft read each incoming snapshot through a filter. The filter can reject
// a snapshot by returning a read error. SetSnapshotFilter must be called before Raft starts.
func (t *Transport) SetSnapshotFilter(filter func(io.Reader) io.Reader) { t.filter = filter }

// SetStored sets the function that returns the last log index on this node's disk; see the Ahead
// type. SetStored must be called before Raft starts.
func (t *Transport) SetStored(index func() uint64) { t.stored = index }

// SetTerm sets the function that returns Raft's current term. SetTerm must be called right after
// Raft starts.
func (t *Transport) SetTerm(term func() uint64) { t.term.Store(&term) }

// SetLog sets the log from which AppendEntries adds entries to the requests for a lagging follower,
// and with which incoming snapshots are compared. SetLog must be called before Raft starts.
func (t *Transport) SetLog(logs raft.LogStore) { t.logs = logs }

// SetConfirmed sets a callback that is invoked whenever an RPC shows that a peer has stored all
// committed entries up to an index. SetConfirmed must be called before Raft starts.
func (t *Transport) SetConfirmed(callback func(id raft.ServerID, index uint64)) {
	t.onConfirmed = callback
}

// ErrDeposed means that a request was not sent, because this node's term has advanced.
var ErrDeposed = errors.New("this node is no longer the leader of the request's term")

// deposed reports whether the given term has ended for this node. Raft's replication outlives its
// term, and could send what a later leader wrote. The follower would store that without learning the
// later term, which looks like corruption at its next start. Raft raises its term before it stores
// anything of that term, so check after reading the request's content.
func (t *Transport) deposed(term uint64) bool {
	current := t.term.Load()
	return current != nil && (*current)() > term
}

// InstallSnapshot sends a snapshot, unless its term has ended or the function set by SetInstallGate
// returns an error.
func (t *Transport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	content io.Reader,
) error {
	if t.mayInstall != nil {
		if err := t.mayInstall(); err != nil {
			return err
		}
	}
	if t.deposed(req.Term) {
		return ErrDeposed
	}
	err := t.Inner.InstallSnapshot(id, target, req, resp, content)
	if err == nil && resp.Success {
		t.onConfirmed(id, req.LastLogIndex)
	}
	return err
}

// SetHeartbeatHandler does nothing, so that heartbeats go through Raft's main loop like all other
// RPCs (hashicorp/raft #695).
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline disables pipelining (hashicorp/raft #612), so Raft sends one RPC at a time.
func (t *Transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// errCompacted makes Raft retry the RPC. On the retry, Raft finds that the follower needs a
// snapshot.
var errCompacted = errors.New("the log was compacted while this RPC was being built")

// AppendEntries sends a request to a follower, and records the send time if the follower responds.
// It caps the commit index at the last entry that the follower can verify from this request.
//
// AppendEntries never sends a placeholder entry. Raft gets a placeholder from the log store if the
// log is compacted between the reads of two consecutive entries.
func (t *Transport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if slices.ContainsFunc(req.Entries, func(l *raft.Log) bool { return l.Type == placeholder }) {
		return errCompacted
	}
	t.extendEntries(req)
	if t.deposed(req.Term) {
		return ErrDeposed
	}
	limitEntries(req)
	if err := t.awaitCommitForNonVoter(id, req); err != nil {
		return err
	}
	sent := time.Now()
	clamped := clampCommitIndex(req, t.stored())
	if err := t.Inner.AppendEntries(id, target, clamped, resp); err != nil {
		return err
	}
	t.recordResponse(id, req.Term, resp.Term, sent)
	if resp.Success {
		t.onConfirmed(id, clamped.LeaderCommitIndex)
		t.announcer.noteAccepted(id, target, clamped)
	}
	return nil
}

// maxMessageBytes limits the total size of the entries in one RPC. A single entry that exceeds the
// limit is still sent.
const maxMessageBytes = 1 << 20

// maxExtendedEntries limits the number of entries in an RPC that extendEntries has filled.
const maxExtendedEntries = 1024

// extendEntries appends the committed entries that follow req.Entries, and modifies Raft's own
// request as limitEntries does. Without pipelining, a follower would otherwise receive only
// maxAppendEntries per round trip, which is too few across regions. Raising that limit instead
// would make Raft read up to 1 GiB for each RPC.
//
// Only committed entries are safe to add, because this node may have been deposed since Raft built
// the request, and a new leader may have replaced the others.
func (t *Transport) extendEntries(req *raft.AppendEntriesRequest) {
	if t.logs == nil || len(req.Entries) == 0 {
		return
	}
	size := 0
	for _, entry := range req.Entries {
		size += len(entry.Data)
	}
	last := req.Entries[len(req.Entries)-1].Index
	for index := last + 1; index <= req.LeaderCommitIndex; index++ {
		isFull := size >= maxMessageBytes || len(req.Entries) >= maxExtendedEntries
		if isFull {
			return
		}
		entry := new(raft.Log)
		err := t.logs.GetLog(index, entry)
		if err != nil || entry.Type == placeholder {
			return // Raft handles this when it reads the entry for the next RPC.
		}
		req.Entries = append(req.Entries, entry)
		size += len(entry.Data)
	}
}

// limitEntries truncates req.Entries to maxMessageBytes, leaving the rest for the next RPC. It must
// modify Raft's own request, because Raft treats the request's last entry as the follower's last
// entry and continues from there.
func limitEntries(req *raft.AppendEntriesRequest) {
	size := 0
	for i, entry := range req.Entries {
		size += len(entry.Data) + len(entry.Extensions)
		if size > maxMessageBytes && i > 0 {
			req.Entries = req.Entries[:i]
			return
		}
	}
}

// clampCommitIndex caps the commit index at the last entry that the request refers to, and at the
// last entry on this node's disk. A heartbeat refers to no entry and carries no commit index.
func clampCommitIndex(req *raft.AppendEntriesRequest, stored uint64) *raft.AppendEntriesRequest {
	limit := min(req.PrevLogEntry+uint64(len(req.Entries)), stored)
	if req.LeaderCommitIndex <= limit {
		return req
	}
	clamped := *req
	clamped.LeaderCommitIndex = limit
	return &clamped
}
