package localcluster

import (
	"context"
	"fmt"
	"time"
)

// caughtUpEntries is how many entries a node may lag behind and still count as caught up. Under
// load, some entries are always in flight.
const caughtUpEntries = 16

// Failover is the result of KillLeader.
type Failover struct {
	// Killed is the leader that was killed, and PID is the process ID that it had.
	Killed *Node
	PID    int
	// Leader is the new leader, elected in a later term. It may be the killed node after its
	// restart.
	Leader *Node
	// After is the time from the kill until the new leader reported that it was ready.
	After time.Duration
}

// KillLeader kills the leader with SIGKILL and waits for a new one. It first waits until every node
// is running and caught up, so that a quorum remains.
func (c *Cluster) KillLeader(ctx context.Context) (f Failover, err error) {
	var term uint64
	if err := c.poll(ctx, func(all Survey) error {
		if err := c.caughtUp(all); err != nil {
			return err
		}
		f.Killed, term = c.Node(all.leader()), all[all.leader()].GetTerm()
		f.PID = f.Killed.State().PID
		return nil
	}); err != nil {
		return f, err
	}
	start := time.Now()
	if _, err := f.Killed.Kill(ctx); err != nil {
		return f, err
	}
	err = c.poll(ctx, func(all Survey) error {
		id := all.leader()
		if id == "" || all[id].GetTerm() <= term {
			return errNoLeader
		}
		f.Leader, f.After = c.Node(id), time.Since(start)
		return nil
	})
	return f, err
}

// caughtUp returns an error unless every node is running and caught up, so that the cluster keeps
// its quorum if it loses the leader.
func (c *Cluster) caughtUp(all Survey) error {
	if err := c.ready(all); err != nil {
		return err
	}
	var newest uint64
	for _, s := range all {
		// A node reports its commit index only to operators.
		newest = max(newest, s.GetCommitIndex(), s.GetAppliedIndex())
	}
	for _, n := range c.nodes {
		switch s := all[n.id]; {
		case s == nil:
			return fmt.Errorf("node %s is not running", n.id)
		case s.GetAppliedIndex()+caughtUpEntries < newest:
			return fmt.Errorf("node %s has applied entry %d of %d", n.id, s.GetAppliedIndex(), newest)
		}
	}
	return nil
}
