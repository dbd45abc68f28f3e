//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Exchange stops a node and restarts it on the same data directory with a different binary. The
// node keeps using the new binary afterwards. The new binary starts from a snapshot that the old
// binary took, plus the log entries that follow the snapshot.
func Exchange(name, binary string, who chooser) Fault {
	return exchange(name, binary, who, func(context.Context, *Env, *cluster.Node) error { return nil })
}

// ExchangeLate is like Exchange, but keeps the node down until the other nodes have compacted the
// log entries that it lacks. The node must then catch up from a snapshot.
func ExchangeLate(name, binary string, who chooser) Fault {
	f := exchange(name, binary, who, compactPastStopped)
	f.Confirm = each(func(ctx context.Context, _ *Env, n *cluster.Node) error {
		s, err := n.Details(ctx)
		if err == nil && s.GetRestores() < 2 { // the first restore happens at startup
			err = fmt.Errorf("%s has not installed a snapshot from another node", n.ID())
		}
		return err
	})
	return f
}

func exchange(name, binary string, who chooser, meanwhile func(context.Context, *Env, *cluster.Node) error) Fault {
	return Forever(Fault{
		Name: name, Choose: who,
		Inject: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			if err := inTurn(ctx, e, n, snapshot, stop, meanwhile); err != nil {
				return err
			}
			n.SetBinary(binary)
			return errors.Join(start(ctx, e, n), e.AwaitReady(ctx))
		}),
		Confirm: noop,
	})
}

// TooOld restarts a node with an older binary, which must reject the data directory. The node must
// then restart normally with its own binary.
func TooOld(binary string, who chooser) Fault {
	return Forever(Fault{
		Name: "too-old", Choose: who,
		Inject: each(func(ctx context.Context, e *Env, n *cluster.Node) error {
			own := n.Binary()
			if err := stop(ctx, e, n); err != nil {
				return err
			}
			n.SetBinary(binary)
			if err := start(ctx, e, n); err != nil {
				return err
			}
			if err := Until(ctx, healTimeout, func(ctx context.Context) error { return confirmExited(ctx, e, n) }); err != nil {
				return misbehaviour("%s kept running with the data of a newer version: %v", n.ID(), err)
			}
			if err := checkRefusedToStart(e, n); err != nil {
				return err
			}
			n.SetBinary(own)
			return errors.Join(start(ctx, e, n), e.AwaitReady(ctx))
		}),
		Confirm: noop,
	})
}

// compactPastStopped waits until the other nodes have compacted a log entry that the stopped node
// lacks. It relies on the stopped node lacking every entry that is appended after this call begins.
func compactPastStopped(ctx context.Context, e *Env, stopped *cluster.Node) error {
	last := uint64(0)
	for _, n := range e.Cluster.Nodes() {
		if n.Running() {
			s, err := n.Details(ctx)
			if err != nil {
				return err
			}
			last = max(last, s.GetLastLogIndex())
		}
	}
	return Until(ctx, healTimeout, func(ctx context.Context) error { return compactPast(ctx, e, stopped, last) })
}

// Lead transfers leadership to the chosen node.
func Lead(who chooser) Fault {
	leads := func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		if leader := e.Cluster.Leader(ctx); leader != nodes[0] {
			return fmt.Errorf("%s is not the leader", nodes[0].ID())
		}
		return nil
	}
	return Forever(Fault{
		Name: "lead", Choose: who,
		Inject: func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
			return Until(ctx, healTimeout, func(ctx context.Context) error {
				if leader := e.Cluster.Leader(ctx); leader != nil && leader != nodes[0] {
					_ = leader.TransferLeader(ctx, nodes[0].ID()) // retried until the chosen node is the leader
				}
				return leads(ctx, e, nodes)
			})
		},
		Confirm: leads,
	})
}

// Only returns a chooser that always selects n.
func Only(n *cluster.Node) func(context.Context, *Env) ([]*cluster.Node, error) {
	return func(context.Context, *Env) ([]*cluster.Node, error) { return []*cluster.Node{n}, nil }
}
