//go:build linux

package scenario

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
)

func newAddresses() *Scenario {
	return &Scenario{
		Name: "new-addresses",
		About: "nodes move to new addresses one by one (the last with an operator's help), then all at once; peers and " +
			"clients reconnect",
		Workloads: mixed,
		Workers:   1, // With more workers, every second worker would be pinned to an old address.
		Steps:     moveAll,
		Expect:    check.Expect{Applied: common, Kills: 6, FaultWindows: true},
		Gap:       10 * time.Second,
	}
}

func moveAll(ctx context.Context, r *Run) error {
	nodes := r.Cluster.Nodes()
	r.Random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	move := func(n *cluster.Node, to cluster.Move) fault.Fault {
		return fault.Move(fault.Only(n), func(int) cluster.Move { return to })
	}
	return During(500*time.Millisecond, 0,
		move(nodes[0], cluster.Move{Clients: true}),
		move(nodes[1], cluster.Move{Clients: true}),
		// Keep this node's client address, because clients need one of their initial addresses to
		// stay valid.
		move(nodes[2], cluster.Move{WrongAddress: true}),
		fault.Move(fault.Everyone, func(i int) cluster.Move { return cluster.Move{WithoutPeers: i > 0} }))(ctx, r)
}
