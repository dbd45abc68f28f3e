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

// RejectFollowers makes a running leader refuse new connections from some followers. The lost
// argument is the number of such followers whose existing connections are also reset. The others
// argument is the number that keep their existing connections.
func RejectFollowers(lost, others int) Fault {
	f := linkFault(fmt.Sprintf("estrange %d+%d", lost, others), followers, cluster.Link{}, nil)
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

// followers chooses all members except the leader, in random order.
func followers(ctx context.Context, e *Env) ([]*cluster.Node, error) {
	leader, err := Leader(ctx, e)
	if err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(e.Members(), func(n *cluster.Node) bool { return n == leader[0] })
	e.Random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	return others, nil
}

// KillBriefly kills nodes and restarts them immediately.
func KillBriefly(who chooser) Fault {
	f := Kill(who)
	f.Name = "kill-briefly"
	f.Inject = each(func(ctx context.Context, e *Env, n *cluster.Node) error {
		return errors.Join(kill(ctx, e, n), start(ctx, e, n))
	})
	f.Confirm = noop
	return f
}

const (
	// laggingBandwidth is the link speed, in bytes per second, that makes a follower fall behind.
	laggingBandwidth = 384 << 10
	// mediumSize is a value size at which two values do not fit into one Raft message.
	mediumSize = 600 << 10
	// successorTimeout is how long to wait for a new leader. It allows for an election that starts
	// only after the election timeout.
	successorTimeout = 30 * time.Second
)

// KillUnequal kills the leader while one follower is missing acknowledged writes, including writes
// that are not yet in flight to it. The other follower must win the election.
func KillUnequal() Fault {
	f := Kill(Leader)
	f.Name = "kill-unequal"
	var confirmErr error
	f.Inject = func(ctx context.Context, e *Env, leader []*cluster.Node) error {
		others, err := followers(ctx, e)
		if err != nil {
			return err
		}
		behind := others[0]
		err = e.Cluster.Limit(ctx, behind.ID(), laggingBandwidth)
		lacks, e1 := putValues(ctx, e, 3, mediumSize)
		_, e2 := putValues(ctx, e, 1, mediumSize)
		has, e3 := behind.Details(ctx)
		if err = errors.Join(err, e1, e2, e3, kill(ctx, e, leader[0])); err != nil {
			return err
		}
		if confirmErr = nil; has.GetLastLogIndex() >= lacks {
			confirmErr = fmt.Errorf("%s was not behind: it had entry %d", behind.ID(), lacks)
			return nil
		}
		return awaitSuccessor(ctx, e, behind)
	}
	f.Confirm = func(context.Context, *Env, []*cluster.Node) error { return confirmErr }
	f.Heal = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		return errors.Join(e.Cluster.Heal(ctx), each(start)(ctx, e, nodes))
	}
	return f
}

// awaitSuccessor waits for a new leader, and checks that the lagging node did not win the election.
func awaitSuccessor(ctx context.Context, e *Env, behind *cluster.Node) error {
	return Until(ctx, successorTimeout, func(ctx context.Context) error {
		switch next := e.Cluster.Leader(ctx); next {
		case nil:
			return errors.New("there is no leader")
		case behind:
			return misbehaviour("%s became the leader although it was missing acknowledged writes", behind.ID())
		}
		return nil
	})
}

// putValues writes n values of the given size, and returns the log index of the last one.
func putValues(ctx context.Context, e *Env, n, size int) (index uint64, err error) {
	c, err := client.Open(ctx, e.Cluster.ClientOptions()...)
	if err != nil {
		return 0, err
	}
	defer func() { _ = c.Close(ctx) }() // Close only unregisters the client
	for range n {
		r, err := c.Put(ctx, "large", make([]byte, size))
		if err != nil {
			return 0, fmt.Errorf("put a value of %d bytes: %w", size, err)
		}
		index = r.Index
	}
	return index, nil
}
