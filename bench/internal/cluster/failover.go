package cluster

import (
	"context"
	"errors"
	"time"
)

// KillLeaderDuring kills the leader when load has run for a delay, and restarts that node once load
// has returned. The function killed reports whether the leader has exited yet.
func (c *Cluster) KillLeaderDuring(ctx context.Context, delay time.Duration, load func(killed func() bool) error) error {
	leader, _, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	killResult := make(chan error, 1)
	time.AfterFunc(delay, func() { killResult <- c.Nodes[leader].Kill() })
	err = load(func() bool { return len(killResult) > 0 })
	if err := errors.Join(err, <-killResult); err != nil {
		return err
	}
	_, err = c.Restart(ctx, leader)
	return err
}
