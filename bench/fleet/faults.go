package fleet

import (
	"context"
	"errors"
	"fmt"
	"log"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
)

// fault disturbs the cluster, and returns the time from which the recovery is measured.
type fault func(ctx context.Context, c *limitedCluster, leader int) (time.Time, error)

func killLeader(_ context.Context, c *limitedCluster, leader int) (time.Time, error) {
	return time.Now(), c.stopNode(leader, syscall.SIGKILL)
}

func freezeLeader(_ context.Context, c *limitedCluster, leader int) (time.Time, error) {
	return time.Now(), c.freezeNode(leader)
}

func transferLeader(ctx context.Context, c *limitedCluster, leader int) (time.Time, error) {
	began := time.Now()
	if err := c.admin().transfer(ctx, c.Cluster, leader, (leader+1)%cluster.Replicas); err != nil {
		log.Printf("  the transfer reported: %v", err) // The fleet can depose the new leader before the response.
	}
	return began, nil
}

// restartInTurn restarts the leader last, and the recovery starts with that node's shutdown.
func restartInTurn(ctx context.Context, c *limitedCluster, leader int) (began time.Time, err error) {
	for i := (leader + 1) % cluster.Replicas; ; i = (i + 1) % cluster.Replicas {
		began = time.Now()
		if err := errors.Join(c.stopNode(i, syscall.SIGTERM), c.startNode(i)); err != nil || i == leader {
			return began, err
		}
		if err := c.AwaitNode(ctx, i); err != nil {
			return began, fmt.Errorf("node %d after its restart: %w", i, err)
		}
	}
}

func restartTogether(_ context.Context, c *limitedCluster, _ int) (began time.Time, err error) {
	for i := range cluster.Replicas {
		err = errors.Join(err, c.stopNode(i, syscall.SIGKILL))
	}
	began = time.Now()
	for i := range cluster.Replicas {
		err = errors.Join(err, c.startNode(i))
	}
	return began, err
}
