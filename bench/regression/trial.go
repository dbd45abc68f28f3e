package regression

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
	"github.com/kvonce/kvonce/bench/internal/workload"
	"github.com/kvonce/kvonce/internal/server/localadmin"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

const (
	// killsPerRound is the number of failovers whose median is a cluster's write gap.
	killsPerRound = 3
	// killAfter is how long the client of a failover has been running when the leader is killed.
	killAfter = 400 * time.Millisecond
	// failoverDuration lets that client continue after the kill.
	failoverDuration = killAfter + 200*time.Millisecond
	// lateRedeliveries is the number of old messages that are delivered again after a load.
	lateRedeliveries = 20
)

// trial is one job on a new cluster of one tree.
type trial struct {
	tree
	workload.Job
	distinct      int64 // messages in Kafka's backlog
	leaderProfile string
	roundTrip     time.Duration // if set, the client reaches only the leader, through a proxy
}

func (t trial) measure(ctx context.Context, f *figures) error {
	ctx, cancel := context.WithTimeout(ctx, harness.StallTimeout+20*t.Duration)
	defer cancel()
	return cluster.With(ctx, t.config, func(c *cluster.Cluster) error {
		if t.Call == workload.Failover {
			return t.measureFailover(ctx, c, f)
		}
		return t.measureLoad(ctx, c, f)
	})
}

// measureFailover kills the leader several times. The gap of a kill is its slowest write.
func (t trial) measureFailover(ctx context.Context, c *cluster.Cluster, f *figures) error {
	t.Job = workload.Job{Call: workload.Failover, Duration: failoverDuration}
	var gaps table.Series
	for range killsPerRound {
		if err := c.AwaitReady(ctx); err != nil {
			return err
		}
		err := c.KillLeaderDuring(ctx, killAfter, func(func() bool) error {
			report, _, err := t.drive(ctx, c)
			gaps = append(gaps, harness.Milliseconds(report.Slowest))
			return err
		})
		if err != nil {
			return err
		}
	}
	f.gap = append(f.gap, gaps.Median())
	log.Printf("  write gaps of %s ms", gaps)
	return nil
}

func (t trial) measureLoad(ctx context.Context, c *cluster.Cluster, f *figures) error {
	before, err := readCounters(ctx, c)
	if err != nil {
		return err
	}
	report, clientCPU, err := t.drive(ctx, c)
	if err != nil {
		return err
	}
	after, err := readCounters(ctx, c)
	if err != nil {
		return err
	}
	if err := t.verify(report, after.revision-before.revision, after.records-before.records); err != nil {
		return err
	}
	f.add(report, clientCPU, before, after)
	if t.Call == workload.Put || t.Call == workload.Run {
		return nil
	}
	return workload.RedeliverOld(ctx, workload.NewInbox(c.KvonceClient()), report.Distinct, lateRedeliveries)
}

// drive runs the driver program, and returns its report and CPU time.
func (t trial) drive(ctx context.Context, c *cluster.Cluster) (report workload.Report, cpu time.Duration, err error) {
	t.Endpoints = c.Endpoints
	if t.roundTrip > 0 {
		p, err := delayLeader(ctx, c, t.roundTrip)
		if err != nil {
			return report, 0, err
		}
		defer p.Close()
		t.Endpoints, t.Pinned = []string{p.Addr()}, true
	}
	job, err := json.Marshal(t.Job)
	if err != nil {
		return report, 0, err
	}
	var profiler errgroup.Group
	if t.leaderProfile != "" {
		profiler.Go(func() error { return profileLeader(ctx, c, t.Duration, t.leaderProfile) })
	}
	cmd := exec.CommandContext(ctx, t.driver)
	cmd.Stdin, cmd.Stderr, cmd.Env = bytes.NewReader(job), os.Stderr, []string{}
	out, err := cmd.Output()
	if err := errors.Join(err, profiler.Wait()); err != nil {
		return report, 0, fmt.Errorf("the load failed: %w", err)
	}
	err = json.Unmarshal(out, &report)
	return report, cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), err
}

// verify checks that the cluster has committed one write and one record for each distinct message.
func (t trial) verify(r workload.Report, revisions, records int64) error {
	switch {
	case t.Call == workload.Run && (r.Deliveries != t.Backlog || r.Distinct != t.distinct):
		return fmt.Errorf("%d of %d deliveries were new, but Kafka holds %d messages in %d records",
			r.Distinct, r.Deliveries, t.distinct, t.Backlog)
	case r.Distinct == 0 || revisions != r.Distinct:
		return fmt.Errorf("%d writes for %d distinct messages", revisions, r.Distinct)
	case t.Call != workload.Put && records != r.Distinct:
		return fmt.Errorf("%d inbox records for %d distinct messages", records, r.Distinct)
	}
	return nil
}

// delayLeader starts a proxy that delays the leader's responses. The caller must close it.
func delayLeader(ctx context.Context, c *cluster.Cluster, delay time.Duration) (*proxy.Proxy, error) {
	leader, _, err := c.Leader(ctx)
	if err != nil {
		return nil, err
	}
	p, err := proxy.New("127.0.0.1:0", c.Endpoints[leader])
	if err != nil {
		return nil, err
	}
	go func() { _ = p.Run(ctx) }() // If the proxy fails, so does the load.
	return p, p.Set(proxy.ToClient, proxy.Flow{Delay: delay})
}

func profileLeader(ctx context.Context, c *cluster.Cluster, d time.Duration, path string) error {
	leader, _, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	admin := localadmin.HTTPClient(c.DataDir(leader))
	url := fmt.Sprintf("http://localhost/debug/pprof/profile?seconds=%.0f", math.Ceil(d.Seconds()))
	profile, err := cluster.Download(ctx, admin, url)
	if err != nil {
		return err
	}
	return os.WriteFile(path, profile, 0o600)
}
