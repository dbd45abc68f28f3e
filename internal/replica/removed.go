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
	// membershipCheckInterval is how often a node checks whether it is still a member. It stops
	// after removedChecks consecutive checks find that it was removed.
	membershipCheckInterval = time.Second
	removedChecks           = 3
)

// watchMembership stops the node once a leader confirms that it is no longer a member. The node's
// own configuration proves nothing: it may predate the node's join, hold a removal that will never
// commit, or lack a removal that happened while the node was unreachable.
func (r *Replica) watchMembership(ctx context.Context) {
	missing := 0
	every(ctx, membershipCheckInterval, func(ctx context.Context) {
		c := r.Members()
		_, member := r.memberByID(string(r.config.ID))
		removed := len(c.Servers) > 0 && (!member || r.Leader() == nil) && r.leaderConfirmsRemoval(ctx)
		if missing++; !removed {
			missing = 0
		}
		if missing == removedChecks {
			r.config.Fatal(Unrecoverable("node %s was removed from the cluster; to rejoin, it needs a new id and a new data directory (kvnode --join)", r.config.ID))
		}
	})
}

// leaderConfirmsRemoval queries the other nodes, and reports whether the leader of this node's
// cluster has a membership that excludes this node. A node that has just started may have applied
// nothing, so the nodes known from handshakes are queried too.
func (r *Replica) leaderConfirmsRemoval(ctx context.Context) bool {
	cluster := r.config.Peers.Cluster()
	if cluster == (fsm.Incarnation{}) {
		return false // cannot verify that a response comes from this cluster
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
	// Concurrently, as some may hang.
	leaders, _ := AskVoters(others, func(s raft.Server) (*kvoncev1.StatusResponse, bool) {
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
