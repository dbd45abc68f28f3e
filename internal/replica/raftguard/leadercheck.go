package raftguard

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// errTermPassed means that a newer term was seen while confirming leadership for an older one.
var errTermPassed = errors.New("leadership lost to a newer term")

// acks records, for the latest term, the send time of the last RPC that each peer acknowledged.
type acks struct {
	self raft.ServerID

	mu      sync.Mutex
	term    uint64                      // the highest term of any RPC or response
	sent    map[raft.ServerID]time.Time // covers only RPCs of that term
	changed chan struct{}               // closed and replaced on every response
}

func newAcks(self raft.ServerID) *acks {
	return &acks{self: self, sent: map[raft.ServerID]time.Time{}, changed: make(chan struct{})}
}

// recordResponse records a peer's response to an RPC. The term argument is the term of the RPC, and
// the sent argument is its send time.
func (a *acks) recordResponse(id raft.ServerID, term, responseTerm uint64, sent time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if newest := max(term, responseTerm); newest > a.term {
		a.term = newest
		a.sent = map[raft.ServerID]time.Time{}
	}
	acceptsLatestTerm := term == a.term && responseTerm == term
	if acceptsLatestTerm && sent.After(a.sent[id]) {
		a.sent[id] = sent
	}
	close(a.changed)
	a.changed = make(chan struct{})
}

// LastAck returns the send time of the most recent RPC that a peer acknowledged in the latest term.
func (a *acks) LastAck(id raft.ServerID) (time.Time, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	at, ok := a.sent[id]
	return at, ok
}

// confirmed reports whether this node was the leader of the given term at some point after the
// given time. That is the case if a quorum of voters has acknowledged an RPC of that term that was
// sent after that time. This node counts toward the quorum if it is a voter. The result is false
// once a newer term has been seen.
//
// The since argument must come from time.Now, so that wall clock changes have no effect. The caller
// must hold mu.
func (a *acks) confirmed(term uint64, since time.Time, configuration raft.Configuration) bool {
	if a.term > term {
		return false
	}
	var voters, confirmations int
	for _, server := range configuration.Servers {
		if server.Suffrage != raft.Voter {
			continue
		}
		voters++
		hasAcknowledged := a.term == term && a.acceptedAfter(server.ID, since)
		if server.ID == a.self || hasAcknowledged {
			confirmations++
		}
	}
	return confirmations > voters/2
}

// acceptedAfter reports whether a peer acknowledged an RPC that was sent strictly after the given
// time. With a coarse clock, equal timestamps do not show which event came first.
func (a *acks) acceptedAfter(id raft.ServerID, since time.Time) bool {
	at, ok := a.sent[id]
	return ok && at.After(since)
}

// WaitConfirmed blocks until a quorum of voters has acknowledged an RPC that was sent after the
// given time. This proves that this node was the leader of the given term at some point after that
// time. The since argument must come from time.Now. WaitConfirmed returns errTermPassed once a
// newer term has been seen, or context.Cause(ctx) if ctx is done.
//
// The caller triggers the RPCs by calling VerifyLeader, whose own result cannot be trusted. The
// configuration function is called again after every response from a peer.
func (a *acks) WaitConfirmed(
	ctx context.Context, term uint64, since time.Time, configuration func() raft.Configuration,
) error {
	for {
		members := configuration()
		a.mu.Lock()
		nextResponse := a.changed
		newestTerm := a.term
		confirmed := a.confirmed(term, since, members)
		a.mu.Unlock()
		switch {
		case confirmed:
			return nil
		case newestTerm > term:
			return errTermPassed
		}
		select {
		case <-nextResponse:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
