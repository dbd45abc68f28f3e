//go:build linux

package scenario

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func changeInDoubt() *Scenario {
	return &Scenario{
		Name: "change-in-doubt",
		About: "adding a member times out while no follower responds; the pending change is not reported as not " +
			"applied",
		Nodes: 4, Joining: 1, Workloads: mixed,
		// The leader must keep its leadership for longer than the longest caller timeout.
		Flags:  raftTimeoutFlags(2 * maxAddAttempts * addTimeoutStep),
		Steps:  addInDoubt,
		Expect: check.Expect{Applied: atLeast(10, history.Append, history.List, history.Increment, history.Count), FaultWindows: true},
	}
}

// maxAddAttempts limits how often addInDoubt tries to produce a membership change that commits
// after its caller has timed out. The caller's timeout grows by addTimeoutStep with each attempt,
// because the request must reach the leader before the timeout expires.
const (
	maxAddAttempts = 20
	addTimeoutStep = 50 * time.Millisecond
)

func addInDoubt(ctx context.Context, r *Run) error {
	joiner, committedLate := r.Cluster.Node("n4"), false
	for i := 0; i < maxAddAttempts && !committedLate; i++ {
		outcome := client.NotApplied
		add := func(ctx context.Context, leader *cluster.Node) error {
			c, err := r.Open(ctx, client.WithEndpoints(leader.ClientAddress())) // the other nodes are paused
			if err != nil {
				return err
			}
			defer func() { _ = c.Close(ctx) }()
			brief, cancel := context.WithTimeout(ctx, time.Duration(i+1)*addTimeoutStep)
			defer cancel()
			outcome = client.OutcomeOf(c.AddMember(brief, joiner.ID(), joiner.RaftAddress()))
			return nil
		}
		if err := pauseFollowers(joiner, add).For(ctx, r.Env, 0); err != nil {
			return err
		}
		// Check only the first attempt. A later attempt may find the change already applied by an
		// earlier one.
		if i == 0 && outcome == client.Applied {
			return &fault.Misbehaviour{Text: "a membership change was reported as applied while no follower responded"}
		}
		committedLate = fault.Until(ctx, 3*time.Second, func(ctx context.Context) error { return isMember(ctx, r.Cluster, joiner) }) == nil
		if committedLate && outcome == client.NotApplied {
			return &fault.Misbehaviour{Text: "a membership change was reported as not applied, but " + joiner.ID() + " is a member"}
		}
		// Stop the joining node. It is not ready while it waits to join, so it would block the next
		// fault.
		if !committedLate {
			if _, err := joiner.Kill(ctx); err != nil {
				return err
			}
		}
	}
	if !committedLate {
		return errors.New("no membership change committed after its caller had timed out")
	}
	delete(r.Retired, joiner.ID())
	return nil
}

// pauseFollowers returns a fault that starts the joining node, pauses all followers, and then calls
// the given function.
func pauseFollowers(joiner *cluster.Node, meanwhile func(ctx context.Context, leader *cluster.Node) error) fault.Fault {
	var leader []*cluster.Node
	f := fault.Pause(func(ctx context.Context, e *fault.Env) (_ []*cluster.Node, err error) {
		leader, err = fault.Leader(ctx, e)
		return slices.DeleteFunc(e.Cluster.Nodes(), func(n *cluster.Node) bool { return e.Retired[n.ID()] || slices.Contains(leader, n) }), err
	})
	inject, confirm := f.Inject, f.Confirm
	f.Inject = func(ctx context.Context, e *fault.Env, nodes []*cluster.Node) error {
		if err := joiner.Start(); err != nil {
			return err
		}
		responds := func(ctx context.Context) error { _, err := joiner.Status(ctx); return err }
		return errors.Join(fault.Until(ctx, settleTimeout, responds), inject(ctx, e, nodes))
	}
	f.Confirm = func(ctx context.Context, e *fault.Env, nodes []*cluster.Node) error {
		if err := confirm(ctx, e, nodes); err != nil {
			return err
		}
		return meanwhile(ctx, leader[0])
	}
	return f
}

// isMember returns nil if the leader lists n as a member.
func isMember(ctx context.Context, c *cluster.Cluster, n *cluster.Node) error {
	leader := c.Leader(ctx)
	if leader == nil {
		return errors.New("there is no leader")
	}
	s, err := leader.Status(ctx)
	if err == nil && !slices.ContainsFunc(s.GetMembers(), func(m *kvoncev1.Member) bool { return m.GetId() == n.ID() }) {
		err = errors.New("the node is not a member")
	}
	return err
}
