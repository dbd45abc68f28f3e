package replica

import (
	"time"

	"github.com/hashicorp/raft"
)

// MemberLag is the number of committed entries that a member is not known to have on disk.
type MemberLag struct {
	ID      string
	Voter   bool
	Entries uint64
}

// memberLags returns the lag of every member, or nil if this node is not the leader. It needs no
// response from the members, so the lag of one that is down or cut off keeps growing.
func (r *Replica) memberLags() (list []MemberLag) {
	if r.raft.State() != raft.Leader {
		return nil
	}
	commit := r.raft.CommitIndex()
	for _, s := range r.Members().Servers {
		lag := MemberLag{ID: string(s.ID), Voter: s.Suffrage == raft.Voter}
		if s.ID != r.config.ID {
			lag.Entries = commit - min(commit, r.config.Confirmed.Of(lag.ID))
		}
		list = append(list, lag)
	}
	return list
}

// silenceLimit is how long a member may go without acknowledging a message before it counts as
// unreachable. It is much longer than the longest heartbeat interval.
const silenceLimit = 30 * time.Second

// unreachableMembers returns how many members have not responded to this leader recently, or 0 if
// this node is not the leader.
func (r *Replica) unreachableMembers() (n int) {
	if r.raft.State() != raft.Leader {
		return 0
	}
	for _, s := range r.Members().Servers {
		if at, acked := r.transport.LastAck(s.ID); s.ID != r.config.ID && (!acked || time.Since(at) > silenceLimit) {
			n++
		}
	}
	return n
}
