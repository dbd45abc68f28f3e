package raftguard

import (
	"slices"
	"strconv"

	"github.com/hashicorp/raft"
)

// Raft denies its vote to a candidate that is not a voter in this node's own configuration. That
// configuration is outdated if this node has missed a promotion, and only a leader can update it. A
// quorum that needs this node's vote then elects nobody.
//
// The guard skips that check if the candidate's log is more up to date than this node's. Safety does
// not depend on the check (Ongaro's dissertation, section 4.1). Raft has it to stop removed nodes,
// and it still does: such a node either lacks its removal, so that its log is behind, or has stored
// it and does not campaign.

// SetRaft gives the transport access to the membership and the log position of its own node.
// SetRaft must be called right after Raft starts.
func (t *Transport) SetRaft(r *raft.Raft) { t.raft.Store(r) }

// admitVote removes the ID of a candidate whose log is ahead. Raft checks no membership for a
// request without an ID. It records the vote by the request's address, which in kvonce is the
// node's ID too, so a reused network address cannot get a second vote.
func (t *Transport) admitVote(req *raft.RequestVoteRequest) *raft.RequestVoteRequest {
	if !t.isBehind(logPosition{term: req.LastLogTerm, index: req.LastLogIndex}) {
		return req
	}
	admitted := *req // modify a copy, because the in-memory transport shares req with the sender
	admitted.ID = nil
	return &admitted
}

// admitPreVote gives a candidate whose log is ahead the ID of a known voter. A pre-vote needs an ID,
// but Raft uses it only for the membership check, and records nothing.
func (t *Transport) admitPreVote(req *raft.RequestPreVoteRequest) *raft.RequestPreVoteRequest {
	if !t.isBehind(logPosition{term: req.LastLogTerm, index: req.LastLogIndex}) {
		return req
	}
	servers := t.raft.Load().GetConfiguration().Configuration().Servers
	voter := slices.IndexFunc(servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter })
	if voter < 0 {
		return req // Raft checks no membership before it has a configuration.
	}
	admitted := *req
	admitted.ID = []byte(servers[voter].ID)
	return &admitted
}

// isBehind reports whether this node's log and snapshot both end before a candidate's log.
func (t *Transport) isBehind(candidate logPosition) bool {
	r := t.raft.Load()
	if r == nil {
		return false
	}
	stats := r.Stats()
	return positionIn(stats, "last_log").isBefore(candidate) && positionIn(stats, "last_snapshot").isBefore(candidate)
}

// logPosition identifies a log entry.
type logPosition struct{ term, index uint64 }

// positionIn reads a position from Raft's statistics, which always contain valid numbers.
func positionIn(stats map[string]string, name string) logPosition {
	term, _ := strconv.ParseUint(stats[name+"_term"], 10, 64)
	index, _ := strconv.ParseUint(stats[name+"_index"], 10, 64)
	return logPosition{term: term, index: index}
}

// isBefore orders positions as an election does.
func (p logPosition) isBefore(other logPosition) bool {
	if p.term != other.term {
		return p.term < other.term
	}
	return p.index < other.index
}
