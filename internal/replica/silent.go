package replica

import (
	"time"

	"github.com/hashicorp/raft"
)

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
