package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// trial is one job on a new cluster of one tree.
type trial struct {
	tree
	workload.Job
	distinct      int64 // messages in Kafka's backlog
	leaderProfile string
	roundTrip     time.Duration // if set, the client reaches only the leader, through a proxy
}

func (t trial) measure(ctx context.Context, dir string, firstPort int, f *figures) error {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout+20*t.Duration)
	defer cancel()
	return t.withCluster(ctx, dir, firstPort, func(c *cluster) error { return t.measureOn(ctx, c, f) })
}

func (t trial) measureOn(ctx context.Context, c *cluster, f *figures) error {
	if t.Call == workload.Failover {
		gaps, err := t.killLeaders(ctx, c, killsPerRound)
		if err == nil {
			f.gap = append(f.gap, harness.Median(gaps))
			logf("  write gaps of %.1f ms", gaps)
		}
		return err
	}
	before, err := c.counters(ctx)
	if err != nil {
		return err
	}
	report, clientCPU, err := t.drive(ctx, c)
	if err != nil {
		return err
	}
	after, err := c.counters(ctx)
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
	m := &messages{processor: newKvonceInbox(c.clients[0])}
	m.sent.Store(report.Distinct)
	return m.redeliverOld(ctx, lateRedeliveries/50)
}

// drive runs the driver program, and returns its report and CPU time.
func (t trial) drive(ctx context.Context, c *cluster) (report workload.Report, cpu time.Duration, err error) {
	t.Endpoints = c.endpoints
	if t.roundTrip > 0 {
		p, err := c.delayLeader(ctx, t.roundTrip)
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
		profiler.Go(func() error { return c.profileLeader(ctx, t.Duration, t.leaderProfile) })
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
