package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// cluster is a set of kvnode processes on loopback, with one client.
type cluster struct {
	*localcluster.Cluster
	binary string
	site   *site
	client *client.Client
	// close stops the nodes and deletes their data.
	close func() error
}

// newCluster prepares a cluster without starting its nodes. The caller must close it.
func (b *benchmark) newCluster(binary string) (*cluster, error) {
	dir, err := os.MkdirTemp(b.workDir, "cluster-")
	if err != nil {
		return nil, err
	}
	port, releasePorts, err := freeport.Reserve()
	if err != nil {
		return nil, err
	}
	c := &cluster{binary: binary, site: &site{dir: dir}}
	config := localcluster.Config{Binary: binary, Nodes: b.nodes, BasePort: port, DataDir: dir, Site: c.site}
	if c.Cluster, err = localcluster.New(config); err != nil {
		releasePorts()
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	c.close = func() error {
		defer releasePorts()
		cancel()
		if c.client != nil {
			_ = c.client.Close(ctx) // A failure to deregister is irrelevant, because the cluster is being deleted.
		}
		return errors.Join(<-done, os.RemoveAll(dir))
	}
	return c, nil
}

// startEmpty starts a new cluster with default settings. The caller must close it.
func (b *benchmark) startEmpty(ctx context.Context, binary string) (*cluster, error) {
	return b.startEmptyWith(ctx, binary, nil)
}

// startEmptyWith is like startEmpty, but adds environment variables and flags.
func (b *benchmark) startEmptyWith(ctx context.Context, binary string, env []string, flags ...string) (*cluster, error) {
	c, err := b.newCluster(binary)
	if err != nil {
		return nil, err
	}
	c.site.env, c.site.flags = env, flags
	if err := c.start(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("%w%s", err, c.logTails()), c.close())
	}
	return c, nil
}

// start starts all nodes, waits until they are ready, and connects the client.
func (c *cluster) start(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	for _, n := range c.Nodes() {
		if err := n.Start(ctx); err != nil {
			return err
		}
	}
	if err := c.poll(ctx, c.requireReady); err != nil || c.client != nil {
		return err
	}
	c.client, err = client.Open(ctx,
		client.WithEndpoints(c.Endpoints()...), client.WithLogger(slog.New(slog.DiscardHandler)))
	return err
}

func (c *cluster) requireReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := c.WaitReady(ctx)
	return err
}

func (c *cluster) stop(ctx context.Context) error {
	for _, n := range c.Nodes() {
		if _, err := n.Stop(ctx); err != nil {
			return err
		}
	}
	return nil
}

// restartWith restarts all nodes with additional flags.
func (c *cluster) restartWith(ctx context.Context, flags ...string) error {
	if err := c.stop(ctx); err != nil {
		return err
	}
	c.site.flags = flags
	return c.start(ctx)
}

// follower returns a node that is not the leader. In a single-node cluster, it returns the only
// node.
func (c *cluster) follower(ctx context.Context) (*localcluster.Node, error) {
	var leader *localcluster.Node
	err := c.poll(ctx, func(ctx context.Context) (err error) {
		leader, _, err = c.Leader(ctx)
		return err
	})
	for _, n := range c.Nodes() {
		if n != leader {
			return n, err
		}
	}
	return leader, err
}

func (c *cluster) perNode(measure func(*localcluster.Node) (float64, error)) (values series, err error) {
	for _, n := range c.Nodes() {
		v, err := measure(n)
		if err != nil {
			return nil, fmt.Errorf("node %s: %w", n.ID(), err)
		}
		values = append(values, v)
	}
	return values, nil
}

// logTails returns the end of every node's log. Error messages include this text, because closing
// the cluster deletes the logs.
func (c *cluster) logTails() (text string) {
	for _, n := range c.Nodes() {
		text += fmt.Sprintf("\nlog of %s:\n%s", n.ID(), n.LogTail())
	}
	return text
}
