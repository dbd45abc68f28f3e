//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Estrange has a leader that lives refuse new connections from followers: lost of them lose those that they had, others keep them.
func Estrange(lost, others int) Fault {
	f := links(fmt.Sprintf("estrange %d+%d", lost, others), followers, cluster.Link{}, nil)
	f.Inject = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		leader, err := Leader(ctx, e)
		if err != nil {
			return err
		}
		hit := ids(nodes)[:lost+others]
		return e.Cluster.Change(ctx, func(from, to string, now cluster.Link) cluster.Link {
			if i := slices.Index(hit, from); i >= 0 && to == leader[0].ID() {
				now.Reset, now.Refuse = i < lost, i >= lost
			}
			return now
		})
	}
	return f
}

// followers chooses all nodes that don't lead, in any order.
func followers(ctx context.Context, e *Env) ([]*cluster.Node, error) {
	leader, err := Leader(ctx, e)
	if err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(e.Members(), func(n *cluster.Node) bool { return n == leader[0] })
	e.Random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	return others, nil
}

// KillBriefly kills nodes and starts them again at once.
func KillBriefly(who chooser) Fault {
	f := Kill(who)
	f.Name = "kill-briefly"
	f.Inject = each(func(ctx context.Context, e *Env, n *cluster.Node) error {
		return errors.Join(kill(ctx, e, n), start(ctx, e, n))
	})
	f.Confirm = nothing
	return f
}

const (
	// narrow is what the link of a follower carries that is to fall behind, in bytes per second.
	narrow = 384 << 10
	// mediumSize is that of values of which no two fit into one message.
	mediumSize = 600 << 10
	// successorTimeout is longer than elections by time-outs take.
	successorTimeout = 30 * time.Second
)

// KillUnequal kills the leader when one follower lacks acknowledged values, more than what is on its way. The other one must lead then.
func KillUnequal() Fault {
	f := Kill(Leader)
	f.Name = "kill-unequal"
	var unequal error
	f.Inject = func(ctx context.Context, e *Env, leader []*cluster.Node) error {
		others, err := followers(ctx, e)
		if err != nil {
			return err
		}
		behind := others[0]
		err = e.Cluster.Limit(ctx, behind.ID(), narrow)
		lacks, e1 := putValues(ctx, e, 3, mediumSize)
		_, e2 := putValues(ctx, e, 1, mediumSize)
		has, e3 := behind.Details(ctx)
		if err = errors.Join(err, e1, e2, e3, kill(ctx, e, leader[0])); err != nil {
			return err
		}
		if unequal = nil; has.GetLastLogIndex() >= lacks {
			unequal = fmt.Errorf("%s wasn't behind: it had entry %d", behind.ID(), lacks)
			return nil
		}
		return succeeded(ctx, e, behind)
	}
	f.Confirm = func(context.Context, *Env, []*cluster.Node) error { return unequal }
	f.Heal = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		return errors.Join(e.Cluster.Heal(ctx), each(start)(ctx, e, nodes))
	}
	return f
}

// succeeded waits for the next leader, which mustn't be the node that is behind.
func succeeded(ctx context.Context, e *Env, behind *cluster.Node) error {
	return Until(ctx, successorTimeout, func(ctx context.Context) error {
		switch next := e.Cluster.Leader(ctx); next {
		case nil:
			return errors.New("nobody leads")
		case behind:
			return misbehaviour("%s leads, which lacked what was acknowledged", behind.ID())
		}
		return nil
	})
}

// putValues writes values of a size, and returns the index of the last one.
func putValues(ctx context.Context, e *Env, n, size int) (index uint64, err error) {
	c, err := client.Open(ctx, e.Cluster.ClientOptions()...)
	if err != nil {
		return 0, err
	}
	defer func() { _ = c.Close(ctx) }() // it only takes leave
	for range n {
		r, err := c.Put(ctx, "large", make([]byte, size))
		if err != nil {
			return 0, fmt.Errorf("put a value of %d bytes: %w", size, err)
		}
		index = r.Index
	}
	return index, nil
}
