package engine

import (
	"context"
	"slices"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// startForwarding makes the stream's node forward later requests, because the client cannot reach
// the leader that the node has named.
func (e *engine) startForwarding(s *stream, leader *kvoncev1.Leader) {
	leaderIsOtherNode := leader.GetNodeId() != "" && leader.GetNodeId() != s.node
	if s.forwarding || !s.forwards || !leaderIsOtherNode {
		return
	}
	s.forwarding = true
	e.forwarded = true
	e.config.Log.Debug("the leader is unreachable; its follower forwards the requests",
		"leader", leader.GetNodeId(), "address", leader.GetClientAddress(), "node", s.node)
}

// worthTrying reports whether calls should wait for a connection to the leader's address, which may
// be empty. If the stream's node forwards, an address that has never worked is left to
// leaderSearch, as is any address in a crowd, unless the node keeps failing.
func (e *engine) worthTrying(s *stream, addr string, now time.Time) bool {
	if addr == "" || e.endpoints.inCooldown(addr, now) {
		return false
	}
	failing := !s.leaderlessSince.IsZero() && now.Sub(s.leaderlessSince) > e.leaderlessLimit(now)
	canForward := s.forwards && !failing
	canWait := e.endpoints.neverWorked(addr) || e.isInCrowd(now)
	return !canForward || !canWait
}

// responder returns the ID of the node that produced a response, which is the leader's if the
// stream's node has only forwarded it.
func (s *stream) responder(r *kvoncev1.Response) string {
	if id := r.GetLeader().GetNodeId(); id != "" && s.forwards && r.GetOutcome() != kvoncev1.Outcome_REFUSED {
		return id
	}
	return s.node
}

// leaderSearch looks for a direct connection to the leader while a session's requests are
// forwarded. The session keeps working meanwhile. Only the connection manager goroutine uses this
// type.
type leaderSearch struct {
	// result delivers the session that was found, or nil. It is nil unless a search is running.
	result chan *session
	cancel context.CancelFunc
	// due is the earliest time for the next search. The delay starts again in each Raft term.
	due      time.Time
	failures int
	term     uint64
}

// startIfDue starts a search, if the session is forwarded and the client has other addresses to
// try.
func (l *leaderSearch) startIfDue(s *session, now time.Time) {
	needed, term := s.driver.needsLeaderSearch(s.stream, now)
	if term > l.term { // The new term's leader may be reachable.
		l.term = term
		l.failures = 0
		l.due = now
	}
	running := l.result != nil
	if !needed || running || now.Before(l.due) {
		return
	}
	ctx, cancel := context.WithCancel(s.driver.ctx)
	result := make(chan *session, 1)
	l.result = result
	l.cancel = cancel
	s.driver.goroutines.Go(func() { result <- s.driver.openLeaderSession(ctx, term) })
}

// finish handles the result of a search. It returns the session that replaces s, if any.
func (l *leaderSearch) finish(s, found *session) *session {
	l.cancel()
	l.result = nil
	l.due = time.Now().Add(s.driver.config.timing.leaderSearch.Delay(l.failures))
	l.failures++
	if found == nil {
		return nil
	}
	elected := found.stream.node == s.stream.node
	s.driver.endForwarding(s.stream, elected)
	if elected {
		found.discard()
		return nil
	}
	return found
}

// needsLeaderSearch reports whether a search could shorten the stream's route. It also returns the
// highest Raft term that the stream has seen.
func (d *Driver) needsLeaderSearch(s *stream, now time.Time) (needed bool, term uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	endpoints := d.engine.endpoints
	hasOtherAddrs := !endpoints.pinned || len(endpoints.configured) > 1
	return s.forwarding && hasOtherAddrs && !d.engine.isInCrowd(now), s.term
}

// endForwarding keeps a stream whose own node has been elected, and retires any other.
func (d *Driver) endForwarding(s *stream, elected bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if elected {
		s.forwarding = false
	} else {
		s.retire()
	}
}

// stop ends a running search.
func (l *leaderSearch) stop() {
	if l.result != nil {
		l.cancel()
		(<-l.result).discard()
	}
}

// openLeaderSession tries all known addresses and the leader's advertised one. It returns a session
// to a leader of at least the given term, or nil.
func (d *Driver) openLeaderSession(ctx context.Context, term uint64) *session {
	known := d.knownAddrs()
	d.mu.Lock()
	d.engine.dials++
	id, hello := d.engine.hello()
	d.mu.Unlock()
	nodes := d.searchSessions(slices.Clone(known), id, hello)
	for dialed, err := range nodes.results(ctx) {
		if err != nil {
			continue
		}
		leader := dialed.session.welcome.GetLeader()
		isLeader := leader.GetNodeId() == dialed.session.stream.node
		if isLeader && leader.GetTerm() >= term {
			return dialed.session
		}
		leaderAddr := d.redirect(dialed.session)
		if leaderAddr != "" && !slices.Contains(known, leaderAddr) {
			known = append(known, leaderAddr)
			nodes.untried = append([]string{leaderAddr}, nodes.untried...)
		}
		// A load balancer may lead the next connection to the leader.
		dialed.session.conn.failed(nodeUnusable)
		dialed.session.discard()
	}
	return nil
}
