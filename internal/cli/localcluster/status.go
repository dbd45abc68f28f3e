package localcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// pollInterval is how often the nodes are polled while waiting for a condition.
	pollInterval = 50 * time.Millisecond
	// statusTimeout is the timeout for one status request.
	statusTimeout = time.Second
)

// errNoLeader means that no node reports being the leader.
var errNoLeader = errors.New("no leader")

// Status returns the status of the node with the given ID.
func (c *Cluster) Status(ctx context.Context, id string) (*kvoncev1.StatusResponse, error) {
	n := c.Node(id)
	if n == nil {
		return nil, fmt.Errorf("unknown node %q", id)
	}
	return n.Status(ctx)
}

// Status requests the node's status.
func (n *Node) Status(ctx context.Context) (status *kvoncev1.StatusResponse, err error) {
	err = n.Ask(func(c kvoncev1.ClusterClient) error {
		status, err = c.Status(ctx, &kvoncev1.StatusRequest{})
		return err
	})
	return status, err
}

// Ask opens a new connection to the node and passes a client for it to the given function. It does
// not reuse connections, because an old connection could still be in reconnect backoff when the
// node has just restarted.
func (n *Node) Ask(call func(kvoncev1.ClusterClient) error) error {
	conn, err := grpc.NewClient("passthrough:///"+n.ClientAddress(), grpc.WithTransportCredentials(n.cluster.encryption.Load().credentials()),
		grpc.WithContextDialer(n.cluster.config.dial(n.id)))
	if err != nil {
		return err
	}
	if err = call(kvoncev1.NewClusterClient(conn)); err != nil {
		err = fmt.Errorf("node %s: %w", n.id, err)
	}
	return errors.Join(err, conn.Close())
}

// Survey holds the status of each node, by node ID, collected at about the same time. Nodes that
// did not respond are omitted.
type Survey map[string]*kvoncev1.StatusResponse

// Survey requests the status of every node that is running and not paused, with a timeout of 1 s.
func (c *Cluster) Survey(ctx context.Context) Survey {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	all := Survey{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, n := range c.nodes {
		if state := n.State(); state.PID == 0 || state.Paused {
			continue
		}
		wg.Go(func() {
			if s, err := n.Status(ctx); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all[n.id] = s
			}
		})
	}
	wg.Wait()
	return all
}

// leader returns the ID of the node that reports being the leader, or "" if there is none. If
// several nodes report that, it returns the one with the highest term.
func (all Survey) leader() (found string) {
	for id, s := range all {
		if s.GetRole() == "leader" && s.GetReady() && (found == "" || s.GetTerm() > all[found].GetTerm()) {
			found = id
		}
	}
	return found
}

// Leader returns the current leader and its status. The leader must be ready to serve requests.
func (c *Cluster) Leader(ctx context.Context) (*Node, *kvoncev1.StatusResponse, error) {
	all := c.Survey(ctx)
	id := all.leader()
	if id == "" {
		return nil, nil, errNoLeader
	}
	return c.Node(id), all[id], nil
}

// WaitReady waits until all nodes serve requests and agree on the leader, and returns the leader.
// It ignores nodes that were stopped or will not be restarted. By the time it returns, a new
// cluster has raised its feature level. If ctx is done first, the error describes the unmet
// condition.
func (c *Cluster) WaitReady(ctx context.Context) (leader *Node, err error) {
	err = c.poll(ctx, func(all Survey) error {
		if err := c.ready(all); err != nil {
			return err
		}
		leader = c.Node(all.leader())
		return nil
	})
	return leader, err
}

// poll repeatedly collects the status of the nodes until the check function returns nil.
func (c *Cluster) poll(ctx context.Context, check func(Survey) error) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	var reason error
	for {
		err := check(c.Survey(ctx))
		if err == nil {
			return nil
		}
		// A survey that ctx has interrupted lacks responses, and would blame a missing leader.
		if reason == nil || !expired(ctx) {
			reason = err
		}
		select {
		case <-tick.C:
		case <-c.done:
			return ErrNotRunning
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", reason, context.Cause(ctx))
		}
	}
}

// expired also checks the deadline, because gRPC may notice it before the context is cancelled.
func expired(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || (ok && !time.Now().Before(deadline))
}

// ready returns nil if the cluster is ready, and otherwise an error that gives the reason.
func (c *Cluster) ready(all Survey) error {
	leader := all.leader()
	if leader == "" {
		return errNoLeader
	}
	for _, n := range c.nodes {
		switch s := all[n.id]; {
		case !n.State().Wanted:
		case s == nil:
			return fmt.Errorf("node %s is not responding", n.id)
		case !s.GetReady():
			return fmt.Errorf("node %s is not ready (%s)", n.id, s.GetRole())
		case s.GetLeader().GetNodeId() != leader || s.GetLeader().GetClientAddress() == "":
			return fmt.Errorf("node %s has no known leader", n.id)
		}
	}
	if all.featureLevelPending(all[leader]) {
		return errors.New("the feature level has not been raised yet")
	}
	return nil
}

// featureLevelPending reports whether the feature level is about to rise: all members respond, and
// none of them is known to be limited to the current level. A node can report ready before the
// level rises, because it waits for the new level only briefly at startup.
func (all Survey) featureLevelPending(leader *kvoncev1.StatusResponse) bool {
	level := leader.GetFeatureLevel()
	return !slices.ContainsFunc(leader.GetMembers(), func(m *kvoncev1.Member) bool {
		return all[m.GetId()] == nil || m.GetFeatureLevel() == level
	})
}
