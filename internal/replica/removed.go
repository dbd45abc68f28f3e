package replica

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// membershipCheckInterval is how often a node checks whether it is still a member.
	// removedChecks is the number of consecutive checks that must find the node removed before it
	// stops.
	membershipCheckInterval = time.Second
	removedChecks           = 3
)

// watchMembership stops the node once a leader confirms that the node is no longer a member. The
// node's own Raft configuration is not reliable for this purpose. That configuration may date from
// before the node joined, contain a removal that will never commit, or lack a removal that happened
// while the node was unreachable.
func (r *Replica) watchMembership(ctx context.Context) {
	missing := 0
	every(ctx, membershipCheckInterval, func(ctx context.Context) {
		c := r.Members()
		_, member := r.memberByID(string(r.config.ID))
		if !member && r.awaitsAddition() {
			return // The entry that adds this node may have been lost, and the operator can add it again.
		}
		removed := len(c.Servers) > 0 && (!member || r.Leader() == nil) && r.leaderConfirmsRemoval(ctx)
		if missing++; !removed {
			missing = 0
		}
		if missing == removedChecks {
			r.config.Fatal(NewExclusion(Removed, "node %s was removed from the cluster; "+
				"to rejoin, it needs a new id and a new data directory (kvnode --join)", r.config.ID))
		}
	})
}

// awaitsAddition reports whether this node has no evidence that it ever joined. It consults the log,
// because a node that restarts after its removal never applies an entry again.
func (r *Replica) awaitsAddition() bool {
	_, recorded := r.config.Directories.Of(string(r.config.ID))
	return r.config.Joins && !recorded
}

// leaderConfirmsRemoval queries the other nodes, and reports whether the leader of this node's
// cluster no longer lists this node as a member. A node that has just started may not have applied
// any entries, so it also queries the nodes that it knows from handshakes.
func (r *Replica) leaderConfirmsRemoval(ctx context.Context) bool {
	cluster := r.config.Peers.Cluster()
	if cluster == (fsm.ID{}) {
		return false // Without the cluster's ID, this node cannot verify that a response comes from its own cluster.
	}
	ctx, cancel := context.WithTimeout(ctx, membershipCheckInterval)
	defer cancel()
	nodes := r.config.Peers.Records()
	r.View().EachNode(func(n *fsm.Node) bool {
		if !slices.ContainsFunc(nodes, func(known fsm.Node) bool { return known.ID == n.ID }) {
			nodes = append(nodes, *n)
		}
		return true
	})
	var others raft.Configuration
	for _, n := range nodes {
		if n.ID != string(r.config.ID) {
			others.Servers = append(others.Servers, raft.Server{ID: raft.ServerID(n.ID), Address: raft.ServerAddress(n.ClientAddress)})
		}
	}
	// Query the nodes concurrently, because some of them may hang.
	leaders, _ := queryVoters(others, func(s raft.Server) (*kvoncev1.StatusResponse, bool) {
		out, err := r.config.Remotes.Status(ctx, string(s.Address))
		return out, err == nil && out.GetRole() == "leader" && out.GetReady() && out.GetTerm() >= r.raft.CurrentTerm() && bytes.Equal(out.GetIncarnation(), cluster[:])
	})
	for _, l := range leaders {
		if slices.ContainsFunc(l.GetMembers(), func(m *kvoncev1.Member) bool { return m.GetId() == string(r.config.ID) }) {
			return false
		}
	}
	return len(leaders) > 0
}
