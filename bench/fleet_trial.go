package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/bench/internal/fleet"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	pollInterval = 100 * time.Millisecond
	// clientsForMemory is the smallest fleet whose memory stands out from a node's own variation.
	clientsForMemory = 100
)

// fleetTrial is one case on a new cluster of one system.
type fleetTrial struct {
	fleetRun
	fleetCase
	system  fleetSystem
	cluster *fleetCluster
	drivers fleetDrivers

	// counted and term start again at a fault. All events before polled are included.
	total, counted fleet.Progress
	term           uint64
	polled         time.Time

	emptyMemory [nodes]nodeMemory
	seconds     fleetTimeline
	measured    []fleetFigure
}

func (r fleetRun) trial(ctx context.Context, c fleetCase, system string, round int) ([]fleetFigure, error) {
	title := fmt.Sprintf("%s, round %d of %d: %s", c.name, round+1, r.rounds, system)
	logf("%s", title)
	ctx, cancel := context.WithTimeout(ctx, 3*stallTimeout+2*(r.patience+r.hold)+r.duration)
	defer cancel()
	r.logs = filepath.Join(r.logs, fmt.Sprintf("%s-%s-%d", c.name, system, round+1))
	t := &fleetTrial{fleetRun: r, fleetCase: c, system: fleetSystems[system], cluster: &fleetCluster{}}
	err := t.setUp(ctx)
	if err == nil {
		err = c.measure(t, ctx)
	}
	if err == nil {
		err = t.finish(ctx)
	}
	if err := errors.Join(err, t.drivers.kill(), t.cluster.close()); err != nil {
		return nil, fmt.Errorf("%s: %w", title, err)
	}
	return t.measured, nil
}

func (t *fleetTrial) setUp(ctx context.Context) (err error) {
	if err := os.MkdirAll(t.logs, 0o750); err != nil {
		return err
	}
	if err := t.cluster.start(ctx, t.fleetRun, t.system.nodes); err != nil {
		return err
	}
	job := fleet.Job{Endpoints: t.cluster.endpoints, CA: t.encryption.ca, Token: t.cluster.encryption.token,
		Clients: t.clients, Processes: min(t.processes, t.clients), Deadline: t.deadline}
	if t.system.proxied {
		address, err := t.cluster.startHAProxy(ctx)
		if err != nil {
			return err
		}
		job.Endpoints, job.Pinned = []string{address}, true
	}
	if t.drivers, err = startDrivers(ctx, t.driverProgram(t.system.clients), job, t.logs); err != nil {
		return err
	}
	if t.emptyMemory, err = t.cluster.memory(ctx); err != nil {
		return err
	}
	_, t.term, err = t.cluster.leader(ctx)
	t.seconds.start(t.cluster)
	return err
}

func (t *fleetTrial) report(name string, value float64) {
	logf("  %s: %s", name, formatFigure(value))
	t.measured = append(t.measured, fleetFigure{name, value})
}

func (t *fleetTrial) poll(ctx context.Context) error {
	t.polled = time.Now()
	p, err := t.drivers.progress(ctx)
	t.total.Add(p)
	t.counted.Add(p)
	if t.timeline {
		t.seconds.add(p, t.cluster)
	}
	return err
}

// await follows the clients' progress, and returns the seconds until done was true, or never.
func (t *fleetTrial) await(ctx context.Context, limit time.Duration, done func() bool) (float64, error) {
	for began := time.Now(); ; {
		if err := cmp.Or(harness.Sleep(ctx, pollInterval), t.poll(ctx)); err != nil {
			return never, err
		}
		if done() {
			return time.Since(began).Seconds(), nil
		}
		if t.polled.Sub(began) >= limit {
			return never, nil
		}
	}
}

func (t *fleetTrial) inject(ctx context.Context, fault fleetFault) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	leader, term, err := t.cluster.leader(ctx)
	if err := cmp.Or(err, t.poll(ctx)); err != nil {
		return time.Time{}, err
	}
	t.report("Elections before the fault", float64(term-t.term))
	t.counted, t.term = fleet.Progress{}, term
	if t.timeline {
		logf("  %s the fault starts, and n%d leads in term %d", time.Now().Format(timelineClock), leader, term)
	}
	return fault(ctx, t.cluster, leader)
}

// reportMemory omits its figures if the nodes are too busy to respond.
func (t *fleetTrial) reportMemory(ctx context.Context) {
	if t.clients < clientsForMemory {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	leader, _, leaderErr := t.cluster.leader(ctx)
	used, err := t.cluster.memory(ctx)
	if err := cmp.Or(leaderErr, err); err != nil {
		logf("  cannot measure the memory: %v", err)
		return
	}
	report := func(role string, members ...int) {
		var live, resident float64
		for _, i := range members {
			live += used[i].live - t.emptyMemory[i].live
			resident += used[i].resident - t.emptyMemory[i].resident
		}
		divisor := float64(1024 * t.clients * len(members))
		t.report(role+" live memory per client (KiB)", live/divisor)
		t.report(role+" resident memory per client (KiB)", resident/divisor)
	}
	report("Leader's", leader)
	report("Follower's", (leader+1)%nodes, (leader+2)%nodes)
}

// finish removes the CPU limit and the clients, so that even a collapsed cluster can be inspected.
func (t *fleetTrial) finish(ctx context.Context) error {
	t.cluster.limitCPU(0)
	ledger, err := t.drivers.stop(ctx)
	if err != nil {
		return err
	}
	_, term, err := t.cluster.leader(ctx)
	if err != nil {
		return err
	}
	t.report("Elections", float64(term-t.term))
	t.report("New connections", float64(t.counted.Connections))
	t.report("Failed dials", float64(t.counted.FailedDials))
	if t.locks > 0 {
		return nil
	}
	t.report("Failed writes, not applied", float64(t.counted.NotApplied))
	t.report("Failed writes, outcome unknown", float64(t.counted.Unknown))
	var versions map[string]int64
	err = patiently(ctx, func(ctx context.Context) (err error) {
		versions, err = t.cluster.admin.versions(ctx, fleet.KeyPrefix)
		return err
	})
	return cmp.Or(err, ledger.Balance(versions))
}

// timelineClock shows the time of day, for comparison with the logs.
const timelineClock = "15:04:05.0"

// fleetTimeline prints a line for about every second.
type fleetTimeline struct {
	fleet.Progress
	began time.Time
	cpu   [nodes]time.Duration
}

func (l *fleetTimeline) start(c *fleetCluster) {
	*l = fleetTimeline{began: time.Now()}
	for i, n := range c.nodes {
		l.cpu[i], _ = n.cpuTime() // 0 for a node that has exited
	}
}

func (l *fleetTimeline) add(p fleet.Progress, c *fleetCluster) {
	l.Add(p)
	past, elapsed := *l, time.Since(l.began)
	if elapsed < time.Second {
		return
	}
	l.start(c)
	var cores [nodes]float64
	for i := range cores {
		cores[i] = max(0, l.cpu[i]-past.cpu[i]).Seconds() / elapsed.Seconds()
	}
	logf("  %s ok=%-5d not-applied=%-4d unknown=%-4d connections=%-4d failed-dials=%-4d locks=+%d-%d cores=%.2f %.160s",
		l.began.Format(timelineClock), len(past.Acks), past.NotApplied, past.Unknown, past.Connections,
		past.FailedDials, past.Acquired, past.Lost, cores, past.LastError)
}
