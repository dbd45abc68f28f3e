package raftguard

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Raft sends a new commit index only with the next entry, or when its CommitTimeout fires. Until then,
// a follower's reads and watches wait. The announcer sends it in a request without entries instead.
//
// That request repeats the term and the last entry of one that the follower has accepted, and passes
// through Transport.AppendEntries like Raft's own. It is therefore a request that Raft could have sent.

const (
	// announceDelay is the pause in the entries that an announcement waits for, unless followers serve
	// reads. Under load, the next entry makes it unnecessary.
	announceDelay = 10 * time.Millisecond
	// hurryPeriod is how long announcements skip that delay after a follower's read. A follower with
	// watchers reads more often than that.
	hurryPeriod = time.Second
)

// announcer tells followers the commit index. It runs one goroutine for each follower.
type announcer struct {
	transport  *Transport
	hurryUntil atomic.Pointer[time.Time]
	running    sync.WaitGroup

	mu        sync.Mutex
	followers map[raft.ServerID]*recipient
	stopped   bool
}

// recipient is a follower, and what it is known to have.
type recipient struct {
	id      raft.ServerID
	changed chan struct{} // an announcement may be due
	hurried chan struct{} // it must not wait

	// The announcer's mutex guards these fields.
	address raft.ServerAddress
	// known has no entries. It refers to the follower's last entry, and has its commit index.
	known raft.AppendEntriesRequest
}

func newAnnouncer(t *Transport) *announcer {
	a := &announcer{transport: t, followers: map[raft.ServerID]*recipient{}}
	a.hurryUntil.Store(new(time.Time))
	return a
}

// AnnounceCommit tells the followers that this node's commit index has advanced, if it is the leader.
// Call it once the committed entries are on this node's disk. It does not block.
func (t *Transport) AnnounceCommit() {
	t.announcer.forEachFollower(func(f *recipient) { signal(f.changed) })
}

// HurryAnnouncements makes followers learn of commits without delay for a while. Call it whenever a
// follower starts a read.
func (t *Transport) HurryAnnouncements() {
	a := t.announcer
	wasHurrying := a.hurries()
	a.hurryUntil.Store(new(time.Now().Add(hurryPeriod)))
	if !wasHurrying {
		a.forEachFollower(func(f *recipient) { signal(f.hurried) })
	}
}

func (a *announcer) hurries() bool { return time.Now().Before(*a.hurryUntil.Load()) }

func (a *announcer) forEachFollower(visit func(*recipient)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, f := range a.followers {
		visit(f)
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// noteAccepted records that a follower has accepted a request.
func (a *announcer) noteAccepted(id raft.ServerID, address raft.ServerAddress, req *raft.AppendEntriesRequest) {
	accepted := withoutEntries(req)
	isHeartbeat := accepted.PrevLogEntry == 0
	if isHeartbeat || a.transport.raft.Load() == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	f := a.followerLocked(id)
	if f == nil || precedes(&accepted, &f.known) {
		return
	}
	f.address, f.known = address, accepted
	if accepted.LeaderCommitIndex < accepted.PrevLogEntry {
		signal(f.changed) // The other followers may have committed the entries already.
	}
}

// withoutEntries returns the request that would follow req if there were no further entries.
func withoutEntries(req *raft.AppendEntriesRequest) raft.AppendEntriesRequest {
	next := *req
	next.Entries = nil
	if n := len(req.Entries); n > 0 {
		next.PrevLogEntry, next.PrevLogTerm = req.Entries[n-1].Index, req.Entries[n-1].Term
	}
	return next
}

// precedes reports whether a is outdated by b. Raft's requests and announcements can overtake each other.
func precedes(a, b *raft.AppendEntriesRequest) bool {
	if a.Term != b.Term {
		return a.Term < b.Term
	}
	return a.PrevLogEntry < b.PrevLogEntry
}

// followerLocked returns a follower, whose goroutine it starts if necessary, or nil after stop.
func (a *announcer) followerLocked(id raft.ServerID) *recipient {
	if a.followers[id] == nil && !a.stopped {
		f := &recipient{id: id, changed: make(chan struct{}, 1), hurried: make(chan struct{}, 1)}
		a.followers[id] = f
		a.running.Go(func() { a.serve(f) })
	}
	return a.followers[id]
}

// serve sends a follower its announcements until the transport is closed.
func (a *announcer) serve(f *recipient) {
	for a.awaitChange(f) {
		if address, req, isDue := a.nextAnnouncement(f); isDue {
			// Raft's own requests detect and handle any failure, or a later term.
			_ = a.transport.AppendEntries(f.id, address, &req, new(raft.AppendEntriesResponse))
		}
	}
}

// awaitChange blocks until an announcement may be due, and returns false if the transport is closed.
func (a *announcer) awaitChange(f *recipient) bool {
	select {
	case <-f.changed:
	case <-a.transport.closed:
		return false
	}
	for !a.hurries() {
		lastEntry := a.lastEntryOf(f)
		select {
		case <-time.After(announceDelay):
		case <-f.hurried:
		case <-a.transport.closed:
			return false
		}
		if a.lastEntryOf(f) == lastEntry {
			break
		}
	}
	return true
}

func (a *announcer) lastEntryOf(f *recipient) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return f.known.PrevLogEntry
}

// nextAnnouncement returns the request that tells a follower the commit index. None is due if the
// follower lacks an entry, because Raft is then about to send a request of its own.
func (a *announcer) nextAnnouncement(f *recipient) (raft.ServerAddress, raft.AppendEntriesRequest, bool) {
	a.mu.Lock()
	address, req := f.address, f.known
	a.mu.Unlock()

	r := a.transport.raft.Load()
	committed := min(r.CommitIndex(), a.transport.stored())
	isDue := committed > req.LeaderCommitIndex && req.PrevLogEntry == r.LastIndex()
	req.LeaderCommitIndex = committed
	// This check follows the read, so that the commit index belongs to the request's term. A node that
	// has stepped down must also not delay the followers' election.
	leads := r.State() == raft.Leader && r.CurrentTerm() == req.Term
	return address, req, isDue && leads
}

// stop waits for the goroutines, which end once the transport is closed.
func (a *announcer) stop() {
	a.mu.Lock()
	a.stopped = true
	a.mu.Unlock()
	a.running.Wait()
}
