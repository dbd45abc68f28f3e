package inbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

// samples is how many old keys each verification checks.
const samples = 1000

// loadedCluster is a cluster that was restored from a dataset.
type loadedCluster struct {
	*cluster.Cluster
	dataset
	restoreCost restoreCost
	// started is the time at which the nodes first started. Cluster time advances no faster than
	// real time, so a retention computed from this field never expires records early.
	started  time.Time
	sent     atomic.Int64 // new messages so far, in all loads
	verified int64
}

// withLoadedCluster restores, starts and verifies a cluster, and calls use with it.
func (b *benchmark) withLoadedCluster(ctx context.Context, use func(context.Context, *loadedCluster) error) error {
	log.Printf("loading %d records", b.records)
	c := &loadedCluster{dataset: newDataset(b.records)}
	config := b.clusterConfig()
	config.Prepare = func(ctx context.Context, config cluster.Config) (err error) {
		c.restoreCost, err = restoreNodes(ctx, config, c.dataset)
		c.started = time.Now()
		return err
	}
	return cluster.With(ctx, config, func(started *cluster.Cluster) error {
		c.Cluster = started
		if err := c.verifyAllNodes(ctx); err != nil {
			return c.WithLogs(fmt.Errorf("after loading: %w", err))
		}
		return c.WithLogs(use(ctx, c))
	})
}

func (c *loadedCluster) verifyAllNodes(ctx context.Context) error {
	if stored, err := c.stored(ctx); err != nil {
		return err
	} else if stored != c.records {
		return fmt.Errorf("the cluster has %d records, expected %d", stored, c.records)
	}
	for node := range c.Nodes {
		if err := c.verify(ctx, node); err != nil {
			return err
		}
	}
	return awaitIdle(ctx, c.Cluster)
}

// stored returns the number of records in the inbox.
func (c *loadedCluster) stored(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	stats, err := c.KvonceClient().Inbox().Stats(ctx)
	return int64(stats.GetRecords()), err
}

// verify picks random loaded messages that have not expired, and checks that a node reports them as
// duplicates. It makes the node the leader first, because the leader computes the responses.
func (c *loadedCluster) verify(ctx context.Context, node int) error {
	if err := c.Poll(ctx, func(ctx context.Context) error { return c.makeLeader(ctx, node) }); err != nil {
		return err
	}
	first := c.firstRetained()
	done, err := send(ctx, harness.Load{Duration: stallTimeout, Limit: samples}, func(ctx context.Context, _ int64) error {
		return c.requireDuplicate(ctx, first+rand.N(message(c.records)-first))
	})
	if err != nil {
		return fmt.Errorf("verify node %s: %w", cluster.NodeID(node), err)
	}
	c.verified += done.Requests
	log.Printf("node %s reports %d sampled old keys as duplicates", cluster.NodeID(node), done.Requests)
	return nil
}

// makeLeader returns nil if the node is the leader. Otherwise it requests a leadership transfer and
// returns an error.
func (c *loadedCluster) makeLeader(ctx context.Context, node int) error {
	leader, _, err := c.Leader(ctx)
	if err != nil || leader == node {
		return err
	}
	_, err = c.KvonceClient().TransferLeader(ctx, cluster.NodeID(node))
	return errors.Join(fmt.Errorf("node %s is not the leader", cluster.NodeID(node)), err)
}

func (c *loadedCluster) requireDuplicate(ctx context.Context, m message) error {
	receipt, err := m.process(ctx, c.KvonceClient())
	switch {
	case err != nil:
		return err
	case !receipt.Duplicate:
		return fmt.Errorf("message %d (%s) was processed a second time", m, m.key())
	case !bytes.Equal(receipt.Result, m.result()):
		return fmt.Errorf("message %d (%s) has result %x, expected %x", m, m.key(), receipt.Result, m.result())
	}
	return nil
}
