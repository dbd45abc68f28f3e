package replica

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Fast failover: when the leader's process dies, its connections close and its port refuses new
// connections. The followers then do not need to wait for their timeouts. They query each other and
// agree on which of them starts an election.
//
// Raft's safety does not depend on fast failover, because votes are persisted and logs are compared
// as usual. To avoid deposing a live leader, a quorum of voters must agree that the leader is gone.

const (
	// successionTimeout is the timeout for checking whether the leader is gone and whether the
	// other voters agree.
	successionTimeout = 500 * time.Millisecond
	// successionPollInterval is the delay between checks while waiting for the other voters to
	// agree. It is shorter than candidateDelay, so that the first candidate learns of the agreement
	// in time.
	successionPollInterval = 50 * time.Millisecond
	// candidateDelay staggers the candidates: each one starts an election only if its predecessor
	// has not started a new term within this time.
	candidateDelay = 150 * time.Millisecond
	// activeCandidateWeight is the number of candidateDelay periods to wait for a node that is
	// already campaigning. Such a node persists its own vote before it requests votes from the
	// others, and its disk may be slow. Two candidates in one term would split the vote and have to
	// wait for a timeout.
	activeCandidateWeight = 10
	// campaignTimeout bounds the wait for Raft's main loop to accept the request to start an
	// election.
	campaignTimeout = 50 * time.Millisecond
)

// PeerDisconnected is called when the last connection from the node with the given ID has closed.
// If that node was the leader and its process is gone, this node either starts an election or
// defers to a node with a more up-to-date log.
func (r *Replica) PeerDisconnected(ctx context.Context, id string) {
	term := r.raft.CurrentTerm()
	if !r.follows(id, term) || r.failoverTerm.Swap(term) == term {
		return
	}
	var since time.Time // when a quorum first agreed that the leader is gone
	for r.follows(id, term) {
		rank, status := r.pollVoters(ctx, id, term)
		if status == leaderGoneByQuorum && since.IsZero() {
			since = time.Now()
		}
		switch {
		case status == leaderAlive:
			r.failoverTerm.Store(0) // allow another check in this term
			return
		case status == leaderGoneByQuorum && time.Since(since) >= time.Duration(rank)*candidateDelay:
			r.campaign(ctx, id, term)
			return
		}
		// Poll again. Other nodes may still be reading the leader's last RPCs, or may be about to
		// campaign. It is also possible that the leader has restarted and cannot yet report that it
		// is no longer the leader.
		select {
		case <-time.After(successionPollInterval):
		case <-ctx.Done():
			return
		}
	}
}

// follows reports whether this node still considers the given node to be the leader of the given
// term. The result becomes false when Raft's heartbeat timeout fires.
func (r *Replica) follows(id string, term uint64) bool {
	_, leader := r.raft.LeaderWithID()
	return string(leader) == id && r.raft.State() == raft.Follower && r.raft.CurrentTerm() == term
}

// campaign starts an election, unless this node has moved to a newer term or is no longer a
// follower.
func (r *Replica) campaign(ctx context.Context, id string, term uint64) {
	ctx, cancel := context.WithTimeout(ctx, campaignTimeout)
	defer cancel()
	if r.transport.Stand(ctx, func() bool { return r.raft.CurrentTerm() == term && r.raft.State() == raft.Follower }) {
		r.config.Log.Info("leader process exited; starting an election", "leader", id, "term", term)
	}
}

// Campaign starts an election without waiting for Raft's timeout, unless this node has a leader or
// is already a candidate. It is for a caller that has just started all nodes.
func (r *Replica) Campaign(ctx context.Context) {
	r.transport.Stand(ctx, func() bool { return r.Leader() == nil && r.raft.State() == raft.Follower })
}

// leaderStatus is what this node has determined about a leader whose connections have closed.
type leaderStatus int

const (
	leaderUnknown leaderStatus = iota
	leaderAlive                // running and still the leader
	leaderGone
	leaderGoneByQuorum // a quorum of voters agrees that the leader is gone
)

// pollVoters asks the voters whether a leader is gone. If a quorum agrees that the leader is gone,
// rank is this node's position in the order of candidates, starting at 0.
func (r *Replica) pollVoters(ctx context.Context, id string, term uint64) (rank int, status leaderStatus) {
	ctx, cancel := context.WithTimeout(ctx, successionTimeout)
	defer cancel()
	own, status := r.succession(ctx, id, term)
	if status != leaderGone || !own.Stands {
		return 0, status
	}
	responses, voters := queryVoters(r.Members(), func(s raft.Server) (*kvoncev1.SuccessionResponse, bool) {
		switch {
		case s.ID == r.config.ID:
			return own, true
		case string(s.ID) == id:
			return nil, false
		}
		out, err := r.config.Remotes.Succession(ctx, string(s.ID), id, term)
		return out, err == nil
	})
	rank, agreed := candidateRank(responses, r.config.ID, voters, term)
	if agreed {
		status = leaderGoneByQuorum
	}
	return rank, status
}

// candidateRank returns this node's position in the order of candidates, based on the voters'
// responses about the leader of the given term. Nodes that are already campaigning come first. The
// others are ordered by the most up-to-date log, and then by the lowest ID. The agreed result is
// true if a quorum reports that the leader is gone and no voter knows of a newer term.
func candidateRank(responses map[raft.ServerID]*kvoncev1.SuccessionResponse, self raft.ServerID, voters int, term uint64) (rank int, agreed bool) {
	lost, own := 0, responses[self]
	for id, a := range responses {
		if a.GetTerm() > term {
			return 0, false
		}
		if !a.GetLost() {
			continue
		}
		lost++
		longer := cmp.Or(cmp.Compare(a.GetLastLogTerm(), own.GetLastLogTerm()), cmp.Compare(a.GetLastLogIndex(), own.GetLastLogIndex()))
		if a.GetStanding() {
			rank += activeCandidateWeight
		} else if a.GetStands() && cmp.Or(-longer, cmp.Compare(id, self)) < 0 {
			rank++
		}
	}
	return rank, lost > voters/2
}

// Succession responds to another voter's query about the leader of a term, which is identified by
// id. The response states whether this node also considers that leader to be gone, and where this
// node's log ends. If id is this node's own ID, the response states whether this node has stopped
// being the leader of that term.
func (r *Replica) Succession(ctx context.Context, id string, term uint64) *kvoncev1.SuccessionResponse {
	if id == string(r.config.ID) {
		out := &kvoncev1.SuccessionResponse{Term: r.raft.CurrentTerm()}
		out.Lost = r.raft.State() != raft.Leader || out.Term != term
		return out
	}
	out, _ := r.succession(ctx, id, term)
	return out
}

// succession builds the response to a Succession query when the leader of the given term was
// another node.
func (r *Replica) succession(ctx context.Context, id string, term uint64) (*kvoncev1.SuccessionResponse, leaderStatus) {
	status := leaderUnknown
	if _, ok := r.memberByID(id); ok {
		status = r.checkLeader(ctx, id, term)
	}
	// Read the log position only after checking the leader. The leader's connections close only
	// after this node has stored everything that the leader sent, so the position is then final.
	out, last := &kvoncev1.SuccessionResponse{Lost: status == leaderGone}, r.raft.Stats()
	out.LastLogTerm, _ = strconv.ParseUint(last["last_log_term"], 10, 64) // always a valid number
	out.LastLogIndex, _ = strconv.ParseUint(last["last_log_index"], 10, 64)
	if s, ok := r.memberByID(string(r.config.ID)); ok && s.Suffrage == raft.Voter {
		state := r.raft.State()
		out.Stands, out.Standing = state == raft.Follower && r.clocks.mayCampaign(), state == raft.Candidate
	}
	out.Term = r.raft.CurrentTerm()
	return out, status
}

// leaderExit records the time at which this node found that the leader of a term had exited. No
// other process can ever be the leader of that term.
type leaderExit struct {
	term uint64
	at   time.Time
}

// checkLeader determines whether the leader process of the given term is gone. The process is gone
// if nothing listens at its address, or if a different process listens there. A restarted process
// cannot respond until it has read its log, so a detected exit is cached until this node hears from
// a leader again.
func (r *Replica) checkLeader(ctx context.Context, leader string, term uint64) leaderStatus {
	if e := r.lastLeaderExit.Load(); e != nil && e.term == term && !r.raft.LastContact().After(e.at) {
		return leaderGone
	}
	exited, responds := r.config.Peers.Exited(ctx, leader)
	if exited {
		r.lastLeaderExit.Store(&leaderExit{term, time.Now()})
		return leaderGone
	} else if !responds {
		return leaderUnknown
	}
	out, err := r.config.Remotes.Succession(ctx, leader, leader, term)
	switch {
	case err != nil:
		return leaderUnknown
	case out.GetLost():
		return leaderGone
	}
	return leaderAlive
}
