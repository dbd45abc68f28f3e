//go:build linux

package scenario

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/bucket"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// currentDelay is how long the state current may be wrong: the documented minute, and the time
	// that a listing may take on a busy machine.
	currentDelay = time.Minute + 15*time.Second
	// restoreInterval separates the restores for one node, each of which starts processes.
	restoreInterval = 10 * time.Second
	statusInterval  = 250 * time.Millisecond
)

// claimSite is a bucket, and the clusters that use it. They have the default retention, so that no
// scheduled base hides a fault.
type claimSite struct {
	binary, dir string
	bucket      *bucket.Bucket
	clusters    []*claimant
}

func (s *claimSite) close() (err error) {
	for _, c := range s.clusters {
		err = errors.Join(err, c.Close())
	}
	s.bucket.Close()
	return err
}

// claimant is a cluster whose status is compared with restores.
type claimant struct {
	*cluster.Cluster
	site     *claimSite
	written  []string            // the keys of all acknowledged writes
	identity map[string][]string // by node ID, the flag with the node's current private key
}

// prepare returns a cluster that has not started.
func (s *claimSite) prepare(ctx context.Context, nodes int, flags ...string) (*claimant, error) {
	dir, err := os.MkdirTemp(s.dir, "cluster-")
	if err != nil {
		return nil, err
	}
	c, err := cluster.New(cluster.Config{Nodes: nodes, Dir: dir, Binary: s.binary, Backend: cluster.Loopback,
		Flags: slices.Concat(flags, raftTimeoutFlags(time.Second), []string{longStallTimeout}), Env: s.bucket.Env()})
	if err != nil {
		return nil, err
	}
	added := &claimant{Cluster: c, site: s, identity: map[string][]string{}}
	s.clusters = append(s.clusters, added)
	return added, c.Prepare(ctx)
}

func (s *claimSite) kvnode(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, s.binary, args...)
	cmd.Env = s.bucket.Env()
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("kvnode %s: %w: %s", args[0], err, out)
	}
	return nil
}

// start starts the nodes that are not running.
func (c *claimant) start(context.Context) (err error) {
	for _, n := range c.Nodes() {
		if !n.Running() {
			err = errors.Join(err, n.Start())
		}
	}
	return err
}

func (c *claimant) kill(ctx context.Context) (err error) {
	for _, n := range c.Nodes() {
		_, killErr := n.Kill(ctx)
		err = errors.Join(err, killErr)
	}
	return err
}

// write stores a key that no other cluster has.
func (c *claimant) write(ctx context.Context) error {
	key := rand.Text()
	c.written = append(c.written, key)
	return fault.Eventually(ctx, "write", func(ctx context.Context) error {
		return withClient(ctx, c.Cluster, func(kv *client.Client) error {
			_, err := kv.Put(ctx, key, []byte(key))
			return err
		})
	})
}

// restores returns an error unless a plain restore with a node's key has all of the cluster's writes.
func (c *claimant) restores(ctx context.Context, of *cluster.Node) (err error) {
	const name = "--cluster-name=clone"
	clone, err := c.site.prepare(ctx, 1, name)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, clone.Close()) }()
	n := clone.Nodes()[0]
	args := []string{"restore", c.site.bucket.Location(), name, "--id=" + n.ID(), "--data-dir=" + n.DataDir(), n.BootstrapFlag()}
	if err := c.site.kvnode(ctx, append(args, c.identity[of.ID()]...)...); err != nil {
		return err
	}
	if err := clone.start(ctx); err != nil {
		return err
	}
	if _, err := clone.WaitReady(ctx); err != nil {
		return err
	}
	return withClient(ctx, clone.Cluster, func(kv *client.Client) error {
		for _, key := range c.written {
			if got, err := kv.Get(ctx, key); err != nil || string(got.Value) != key {
				return errors.Join(fmt.Errorf("the restored cluster lacks the key %s", key), err)
			}
		}
		return nil
	})
}

// reaches returns a step that waits until all nodes report a state; see settle.
func (c *claimant) reaches(state string) func(context.Context) error {
	return func(ctx context.Context) error {
		for _, n := range c.Nodes() {
			if err := c.settle(ctx, n, state); err != nil {
				return err
			}
		}
		return nil
	}
}

// settle waits until a node reports one of the states, where current counts only if a restore
// confirms it. A restore that fails after the node has said current for currentDelay is a violation.
func (c *claimant) settle(ctx context.Context, n *cluster.Node, states ...string) error {
	since, restored := time.Now(), time.Time{}
	return fault.Eventually(ctx, fmt.Sprintf("reach the backup state %v in %s", states, n.Dir()), func(ctx context.Context) error {
		workload.Sleep(ctx, statusInterval)
		claimed := time.Since(since)
		s, err := n.Status(ctx)
		b := s.GetContinuousBackup()
		wanted := slices.Contains(states, b.GetState())
		pending := errors.Join(fmt.Errorf("the status is {%v}", b), err)
		switch {
		case b.GetState() != "current" && wanted:
			return nil
		case b.GetState() != "current" || b.GetLagMs() > 0:
			since, restored = time.Now(), time.Time{}
			return pending
		case time.Since(restored) < restoreInterval, !wanted && claimed < currentDelay:
			return pending
		}
		err = c.restores(ctx, n)
		if restored = time.Now(); err != nil && claimed >= currentDelay {
			return &fault.Misbehaviour{Text: fmt.Sprintf("%s has reported a current backup for %v, but a restore with its key "+
				"does not return its data: %v", n.Dir(), claimed.Round(time.Second), err)}
		} else if err != nil || !wanted {
			return errors.Join(pending, err)
		}
		return nil
	})
}
