package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

// samples is how many old keys each verification checks.
const samples = 1000

// loadedCluster is a cluster that was restored from a dataset.
type loadedCluster struct {
	*cluster
	traffic
	// started is the time at which the nodes first started. Cluster time advances no faster than
	// real time, so a retention computed from this field never expires records early.
	started  time.Time
	verified int64
}

// startLoaded restores, starts and verifies a cluster. The caller must close it.
func (b *benchmark) startLoaded(ctx context.Context, records int64) (*loadedCluster, restoreCost, error) {
	return b.startVersionLoaded(ctx, version{binary: b.kvnode}, records)
}

func (b *benchmark) startVersionLoaded(ctx context.Context, v version, records int64) (*loadedCluster, restoreCost, error) {
	log.Printf("loading %d records", records)
	empty, err := b.newCluster(v.binary)
	if err != nil {
		return nil, restoreCost{}, err
	}
	c := &loadedCluster{cluster: empty, traffic: traffic{dataset: newDataset(records)}}
	c.level = v.level
	cost, err := c.restore(ctx, c.dataset)
	if err != nil {
		return nil, cost, errors.Join(err, c.close())
	}
	if err := c.startAndVerify(ctx); err != nil {
		return nil, cost, errors.Join(fmt.Errorf("after loading: %w%s", err, c.logTails()), c.close())
	}
	return c, cost, nil
}

func (c *loadedCluster) startAndVerify(ctx context.Context) error {
	c.started = time.Now()
	if err := c.start(ctx); err != nil {
		return err
	}
	if stored, err := c.stored(ctx); err != nil {
		return err
	} else if stored != c.records {
		return fmt.Errorf("the cluster has %d records, expected %d", stored, c.records)
	}
	for _, n := range c.Nodes() {
		if err := c.verify(ctx, n); err != nil {
			return err
		}
	}
	return c.awaitIdle(ctx)
}

// stored returns the number of records in the inbox.
func (c *loadedCluster) stored(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	stats, err := c.client.Inbox().Stats(ctx)
	return int64(stats.GetRecords()), err
}

// verify picks random loaded messages that have not expired, and checks that a node reports them as
// duplicates. It makes the node the leader first, because the leader computes the responses.
func (c *loadedCluster) verify(ctx context.Context, n *localcluster.Node) error {
	if err := c.poll(ctx, func(ctx context.Context) error { return c.makeLeader(ctx, n) }); err != nil {
		return err
	}
	first := c.firstRetained()
	done, err := load{duration: stallTimeout, limit: samples}.run(ctx, func(ctx context.Context, _ int64) error {
		return c.requireDuplicate(ctx, first+rand.N(message(c.records)-first))
	})
	if err != nil {
		return fmt.Errorf("verify node %s: %w", n.ID(), err)
	}
	c.verified += done.Requests
	log.Printf("node %s reports %d sampled old keys as duplicates", n.ID(), done.Requests)
	return nil
}

// makeLeader returns nil if the node is the leader. Otherwise it requests a leadership transfer and
// returns an error.
func (c *loadedCluster) makeLeader(ctx context.Context, n *localcluster.Node) error {
	leader, _, err := c.Leader(ctx)
	if err != nil || leader == n {
		return err
	}
	_, err = c.client.TransferLeader(ctx, n.ID())
	return errors.Join(fmt.Errorf("node %s is not the leader", n.ID()), err)
}

func (c *loadedCluster) requireDuplicate(ctx context.Context, m message) error {
	receipt, err := m.process(ctx, c.client)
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

// processNew sends new messages while old ones expire at the same rate.
func (c *loadedCluster) processNew(ctx context.Context, l load) (harness.Outcome, error) {
	done, err := c.traffic.run(ctx, l, c)
	if err != nil {
		return done, err
	}
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	return done, c.setRetention(ctx, idleRetention)
}

func (c *loadedCluster) process(ctx context.Context, m message) error {
	_, err := m.process(ctx, c.client)
	return err
}

// expireBefore shortens the retention so that the messages before m expire.
func (c *loadedCluster) expireBefore(ctx context.Context, m message) error {
	now := c.end() + uint64(time.Since(c.started).Milliseconds())
	return c.setRetention(ctx, time.Duration(now-c.since(m))*time.Millisecond)
}

// setRetention updates all consumers in parallel, because each update has to queue behind the
// requests of the running load.
func (c *loadedCluster) setRetention(ctx context.Context, retention time.Duration) error {
	var group errgroup.Group
	for i := range consumers {
		group.Go(func() error {
			_, err := c.client.Inbox().DeclareConsumer(ctx, consumerName(i), client.Spans{Retention: retention})
			return err
		})
	}
	return group.Wait()
}
