//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/proxy"
	"github.com/kvonce/kvonce/jepsen/workload"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func recovery() *Scenario {
	return &Scenario{
		Name: "recovery",
		About: "two of three nodes are lost under load, and the cluster is recovered from the newest log; then all are " +
			"lost and restored from a backup; clients follow both times",
		Workloads: func(r *Run) []workload.Workload {
			return append(mixed(r), workload.Sets(), workload.Transfers(), workload.Redeliveries{}.Workload())
		},
		Steps: func(ctx context.Context, r *Run) error {
			if err := loseMajority(ctx, r); err != nil {
				return err
			}
			return loseAll(ctx, r)
		},
		Expect: check.Expect{Applied: common, Restores: 2, Bookings: 10, DoomedBookings: 10},
		Gap:    40 * time.Second,
	}
}

// loseMajority kills all nodes and recovers the cluster from one disk. It keeps the disk that has
// all acknowledged writes, so that the usual checks apply.
func loseMajority(ctx context.Context, r *Run) error {
	for _, n := range r.Cluster.Nodes() {
		if err := n.Snapshot(ctx); err != nil {
			return err
		}
	}
	workload.Sleep(ctx, time.Second) // Wait so that some writes are in the log but not in a snapshot.
	for _, n := range r.Cluster.Nodes() {
		exit, err := n.Kill(ctx)
		if err != nil {
			return err
		}
		r.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: exit.Text})
	}
	survivor, err := newestLog(ctx, r)
	if err != nil {
		return err
	}
	return r.rebuildFrom(ctx, survivor)
}

// rebuildFrom recovers one node of a stopped cluster, and has the others join it with empty disks.
func (r *Run) rebuildFrom(ctx context.Context, survivor *cluster.Node) error {
	if _, err := r.recover(ctx, survivor, "--confirm"); err != nil {
		return err
	}
	if err := survivor.Start(); err != nil {
		return err
	}
	r.Recorder.Event(history.Event{Type: history.Started, Node: survivor.ID(), Text: "recovered as a single-node cluster"})
	c, err := r.Open(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	for _, n := range r.Cluster.Nodes() {
		if n == survivor {
			continue
		}
		n.SetJoins()
		if err := errors.Join(os.RemoveAll(n.DataDir()), n.Start()); err != nil {
			return err
		}
		r.Recorder.Event(history.Event{Type: history.Started, Node: n.ID(), Text: "joins with an empty data directory"})
		err := changeMembers(ctx,
			func(ctx context.Context) error { return c.AddMember(ctx, n.ID(), n.RaftAddress()) },
			func(ctx context.Context) error { return c.PromoteMember(ctx, n.ID()) })
		if err != nil {
			return err
		}
	}
	workload.Sleep(ctx, time.Second) // let all nodes serve traffic
	return r.recordDigestsWhileIdle(ctx)
}

// keepConsumersRunning lets the workloads continue in a restored or recovered cluster at once.
const keepConsumersRunning = "--pause-consumers=false"

// loseAll takes a backup and restores it into empty data directories. Clients are cut off during
// the backup, so that the backup contains all acknowledged writes, except for the doomed entries.
func loseAll(ctx context.Context, r *Run) error {
	leader, err := fault.Leader(ctx, r.Env)
	if err != nil {
		return err
	}
	for _, n := range r.Cluster.Nodes() {
		for _, direction := range []proxy.Direction{proxy.ToTarget, proxy.ToClient} {
			if err := n.ClientProxy().Set(direction, proxy.Flow{Cut: true}); err != nil {
				return err
			}
		}
	}
	file := filepath.Join(leader[0].Dir(), "backup")
	if err := fault.Until(ctx, settleTimeout, func(ctx context.Context) error { return saveBackup(ctx, leader[0], file) }); err != nil {
		return err
	}
	if err := r.runAheadOfBackup(ctx); err != nil {
		return err
	}
	var list []string
	for _, n := range r.Cluster.Nodes() {
		if _, err := n.Kill(ctx); err != nil {
			return err
		}
		r.Recorder.Event(history.Event{Type: history.Exited, Node: n.ID(), Text: "killed"})
		list = append(list, n.ID()+"="+n.RaftAddress())
	}
	r.Recorder.Event(history.Event{Type: history.Rebuilt})
	for _, n := range r.Cluster.Nodes() {
		if err := os.RemoveAll(n.DataDir()); err != nil {
			return err
		}
		out, err := exec.CommandContext(ctx, r.Today, "restore", file, "--id", n.ID(), "--data-dir", n.DataDir(),
			"--initial-cluster", strings.Join(list, ","), keepConsumersRunning).CombinedOutput()
		if err != nil {
			return &fault.Misbehaviour{Text: fmt.Sprintf("failed to restore the backup: %v: %s", err, out)}
		}
		if err := n.Start(); err != nil {
			return err
		}
		r.Recorder.Event(history.Event{Type: history.Started, Node: n.ID(), Text: "restored"})
		n.ClientProxy().Heal()
	}
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	_, err = r.Cluster.WaitReady(starting)
	workload.Sleep(ctx, 2*time.Second) // let the restored cluster serve traffic
	return err
}

// runAheadOfBackup lets the readers of entries read some that the backup lacks. Its client does not
// use the proxies, which are cut.
func (r *Run) runAheadOfBackup(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	var endpoints []string
	for _, n := range r.Members() {
		endpoints = append(endpoints, n.ClientAddress())
	}
	c, err := client.Open(ctx, client.WithEndpoints(endpoints...), client.WithLogger(quiet))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }() // The restore discards the registration.
	return r.background.entries.RunAhead(ctx, c)
}

// saveBackup downloads a backup from a node into file.
func saveBackup(ctx context.Context, n *cluster.Node, file string) error {
	return n.Ask(func(c kvoncev1.ClusterClient) error {
		stream, err := c.SaveSnapshot(ctx, &kvoncev1.SaveSnapshotRequest{})
		if err != nil {
			return err
		}
		var all []byte
		for {
			p, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				return os.WriteFile(file, all, 0o600)
			} else if err != nil {
				return err
			}
			all = append(all, p.GetData()...)
		}
	})
}

var lastEntry = regexp.MustCompile(`(?m)^last entry +term (\d+), index (\d+)`)

// newestLog returns the member with the newest log, chosen as the manual describes: by highest
// term, and then by highest index.
func newestLog(ctx context.Context, r *Run) (survivor *cluster.Node, err error) {
	var best [2]uint64
	for _, n := range r.Members() {
		out, err := r.recover(ctx, n)
		if err != nil {
			return nil, err
		}
		var last [2]uint64
		if _, err := fmt.Sscan(lastEntry.ReplaceAllString(lastEntry.FindString(out), "$1 $2"), &last[0], &last[1]); err != nil {
			return nil, fmt.Errorf("%q: %w", out, err)
		}
		if last[0] > best[0] || (last[0] == best[0] && last[1] > best[1]) {
			survivor, best = n, last
		}
	}
	return survivor, nil
}

// recover runs "kvnode recover" on a node's data directory.
func (r *Run) recover(ctx context.Context, n *cluster.Node, flags ...string) (string, error) {
	if slices.Contains(flags, "--confirm") {
		r.Recorder.Event(history.Event{Type: history.Rebuilt})
	}
	args := append([]string{"recover", "--data-dir", n.DataDir(), keepConsumersRunning}, flags...)
	out, err := exec.CommandContext(ctx, r.Today, args...).CombinedOutput()
	if err != nil {
		return "", &fault.Misbehaviour{Text: fmt.Sprintf("failed to recover %s: %v: %s", n.ID(), err, out)}
	}
	return string(out), nil
}
