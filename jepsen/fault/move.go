//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Move stops nodes, all at the same time, and has them come back elsewhere, as the manual tells an operator to do it. How is asked for each of
// them, by its number among them. The membership must follow by itself; only of nodes that go astray an operator says where they are.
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
				if how(i).Astray {
					if err := update(ctx, e, n); err != nil {
						return err
					}
				}
			}
			if err := whole(ctx, e); err != nil {
				return err
			}
			return followed(ctx, e)
		},
		Confirm: nothing,
	})
}

// update tells the leader where a member is.
func update(ctx context.Context, e *Env, n *cluster.Node) error {
	err := Until(ctx, returnTimeout, func(ctx context.Context) error {
		leader, err := Leader(ctx, e)
		if err != nil {
			return err
		}
		return leader[0].UpdateMember(ctx, n)
	})
	if err != nil {
		return misbehaviour("%s is at %s, and the leader doesn't believe it: %v", n.ID(), n.RaftAddress(), err)
	}
	return nil
}

// followed waits until the membership says where all nodes are.
func followed(ctx context.Context, e *Env) error {
	err := Until(ctx, returnTimeout, func(ctx context.Context) error { return addressed(ctx, e) })
	if err != nil {
		return misbehaviour("all nodes serve, and %v later the membership still says where they were: %v", returnTimeout, err)
	}
	return nil
}

// addressed looks whether every node has in its log and its state where nodes and clients find each of them.
func addressed(ctx context.Context, e *Env) (err error) {
	all := e.Cluster.Survey(ctx)
	for _, n := range e.Members() {
		list := all[n.ID()].GetMembers()
		if len(list) != len(e.Members()) {
			err = errors.Join(err, fmt.Errorf("%s knows of %d members", n.ID(), len(list)))
		}
		for _, m := range list {
			o := e.Cluster.Node(m.GetId())
			if m.GetRaftAddress() != o.RaftAddress() || m.GetClientAddress() != o.ClientAddress() {
				err = errors.Join(err, fmt.Errorf("%s seeks %s at %s and %s, not at %s and %s",
					n.ID(), m.GetId(), m.GetRaftAddress(), m.GetClientAddress(), o.RaftAddress(), o.ClientAddress()))
			}
		}
	}
	return err
}
