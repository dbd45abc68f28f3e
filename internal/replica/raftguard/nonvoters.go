package raftguard

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// A node that is not a voter starts no election, and votes for no node with an older log. During a
// membership change, other nodes can still need its vote. If it alone had the leader's last entry,
// they would elect nobody. Such a node therefore receives only committed entries.

// commitPollInterval is how often a waiting request checks the commit index, because Raft does not
// announce its changes.
const commitPollInterval = 2 * time.Millisecond

// awaitCommitForNonVoter delays a request for a non-voter or a removed node until its entries are
// committed, and then raises its commit index. It does not shorten the request instead, because Raft
// tries only once to send a node its removal. Heartbeats continue meanwhile.
func (t *Transport) awaitCommitForNonVoter(id raft.ServerID, req *raft.AppendEntriesRequest) error {
	r := t.raft.Load()
	if r == nil || len(req.Entries) == 0 {
		return nil
	}
	last := req.Entries[len(req.Entries)-1]
	for !isVoter(id, latestMembers(r, last)) { // After a promotion, the commit may need this node.
		committed := min(r.CommitIndex(), t.stored())
		// This check follows the read, so that the commit index belongs to the request's term.
		if r.State() != raft.Leader || t.deposed(req.Term) {
			return ErrDeposed
		}
		if last.Index <= committed {
			req.LeaderCommitIndex = committed
			return nil
		}
		time.Sleep(commitPollInterval)
	}
	return nil
}

// latestMembers returns the leader's latest configuration. Raft starts to replicate a change just
// before it reports it, so an entry that is about to be sent can be newer than Raft's own report.
func latestMembers(r *raft.Raft, entry *raft.Log) raft.Configuration {
	if entry.Type == raft.LogConfiguration && entry.Index == r.LastIndex() {
		return raft.DecodeConfiguration(entry.Data)
	}
	return r.GetConfiguration().Configuration()
}

func isVoter(id raft.ServerID, members raft.Configuration) bool {
	return slices.ContainsFunc(members.Servers, func(s raft.Server) bool { return s.ID == id && s.Suffrage == raft.Voter })
}
