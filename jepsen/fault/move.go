//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Move stops nodes simultaneously and restarts them at new addresses, following the procedure in
// the manual. The how function returns the move for the i-th chosen node. The cluster must update
// its membership with the new addresses automatically. The exception is a move with WrongAddress
// set, for which the harness updates the address as an operator would.
func Move(who chooser, how func(i int) cluster.Move) Fault {
	return Forever(Fault{
		Name: "move", Stops: true, Choose: who,
		Inject: func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
			if err := each(stop)(ctx, e, nodes); err != nil {
				return err
			}
			for i, n := range nodes {
				n.Move(how(i))
			}
			if err := each(start)(ctx, e, nodes); err != nil {
				return err
			}
			for i, n := range nodes {
				if how(i).WrongAddress {
					if err := updateAddress(ctx, e, n); err != nil {
						return err
					}
				}
			}
			if err := e.AwaitReady(ctx); err != nil {
				return err
			}
			return waitAddresses(ctx, e)
		},
		Confirm: noop,
	})
}

// updateAddress sends a member's new address to the leader.
func updateAddress(ctx context.Context, e *Env, n *cluster.Node) error {
	err := Until(ctx, readyTimeout, func(ctx context.Context) error {
		leader, err := Leader(ctx, e)
		if err != nil {
			return err
		}
		return leader[0].UpdateMember(ctx, n)
	})
	if err != nil {
		return misbehaviour("%s moved to %s, but the leader did not record the new address: %v", n.ID(), n.RaftAddress(), err)
	}
	return nil
}

// waitAddresses waits until the cluster membership lists the current addresses of all nodes.
func waitAddresses(ctx context.Context, e *Env) error {
	err := Until(ctx, readyTimeout, func(ctx context.Context) error { return checkAddresses(ctx, e) })
	if err != nil {
		return misbehaviour("all nodes are serving, but %v later the membership still lists their old addresses: %v", readyTimeout, err)
	}
	return nil
}

// checkAddresses checks that every node knows the current Raft and client addresses of all members.
func checkAddresses(ctx context.Context, e *Env) (err error) {
	all := e.Cluster.Survey(ctx)
	for _, n := range e.Members() {
		list := all[n.ID()].GetMembers()
		if len(list) != len(e.Members()) {
			err = errors.Join(err, fmt.Errorf("%s lists %d members", n.ID(), len(list)))
		}
		for _, m := range list {
			o := e.Cluster.Node(m.GetId())
			if m.GetRaftAddress() != o.RaftAddress() || m.GetClientAddress() != o.ClientAddress() {
				err = errors.Join(err, fmt.Errorf("%s lists %s at %s and %s, expected %s and %s",
					n.ID(), m.GetId(), m.GetRaftAddress(), m.GetClientAddress(), o.RaftAddress(), o.ClientAddress()))
			}
		}
	}
	return err
}
