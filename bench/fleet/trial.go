package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/bench/fleet/clients"
	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

const (
	pollInterval = 100 * time.Millisecond
	// clientsForMemory is the smallest fleet whose memory stands out from a node's own variation.
	clientsForMemory = 100
)

// trial is one case on a new cluster of one system.
type trial struct {
	*benchmark
	fleetCase
	system  system
	cluster *limitedCluster
	drivers drivers

	// counted and term start again at a fault. All events before polled are included.
	total, counted clients.Progress
	term           uint64
	polled         time.Time

	emptyMemory [cluster.Replicas]nodeMemory
	seconds     timeline
	measured    []figure
}

// figure is one measurement of a trial.
type figure struct {
	name  string
	value float64
}

func (b *benchmark) trial(ctx context.Context, c fleetCase, system string, round int) ([]figure, error) {
	title := fmt.Sprintf("%s, round %d of %d: %s", c.name, round+1, b.rounds, system)
	log.Print(title)
	ctx, cancel := context.WithTimeout(ctx, 3*harness.StallTimeout+2*(b.patience+b.hold)+b.duration+c.deadline)
	defer cancel()
	logs := filepath.Join(b.logs, fmt.Sprintf("%s-%s-%d", c.name, system, round+1))
	t := &trial{benchmark: b, fleetCase: c, system: systems[system]}
	if err := t.runOnNewCluster(ctx, logs); err != nil {
		return nil, fmt.Errorf("%s: %w", title, err)
	}
	return t.measured, nil
}

func (t *trial) runOnNewCluster(ctx context.Context, logs string) (err error) {
	if err := os.MkdirAll(logs, 0o750); err != nil {
		return err
	}
	if t.cluster, err = t.startCluster(ctx, t.system, logs); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.drivers.kill(), t.cluster.close()) }()
	if err := t.setUp(ctx); err != nil {
		return err
	}
	if err := t.measure(t, ctx); err != nil {
		return err
	}
	return t.finish(ctx)
}

func (t *trial) setUp(ctx context.Context) (err error) {
	job := clients.Job{Endpoints: t.cluster.Endpoints, CA: t.tls.CA, Token: t.cluster.Token,
		Clients: t.clients, Processes: min(t.processes, t.clients), Deadline: t.deadline, Messages: t.messages}
	if t.system.proxied {
		address, err := t.cluster.startHAProxy(ctx)
		if err != nil {
			return err
		}
		job.Endpoints, job.Pinned = []string{address}, true
	}
	if t.drivers, err = startDrivers(ctx, t.system.driver().Path(t.Bin), job, t.cluster.LogDir); err != nil {
		return err
	}
	if t.emptyMemory, err = t.cluster.memory(ctx); err != nil {
		return err
	}
	_, leader, err := t.cluster.Leader(ctx)
	t.term = leader.Term
	t.seconds.start(t.cluster)
	return err
}

func (t *trial) report(name string, value float64) {
	log.Printf("  %s: %s", name, table.Number(value))
	t.measured = append(t.measured, figure{name, value})
}

func (t *trial) poll(ctx context.Context) error {
	t.polled = time.Now()
	p, err := t.drivers.progress(ctx)
	t.total.Add(p)
	t.counted.Add(p)
	if t.printTimeline {
		t.seconds.add(p, t.cluster)
	}
	return err
}

// await follows the clients' progress, and returns the seconds until done was true, or never.
func (t *trial) await(ctx context.Context, limit time.Duration, done func() bool) (float64, error) {
	for began := time.Now(); ; {
		if err := cmp.Or(harness.Sleep(ctx, pollInterval), t.poll(ctx)); err != nil {
			return table.Never, err
		}
		if done() {
			return time.Since(began).Seconds(), nil
		}
		if t.polled.Sub(began) >= limit {
			return table.Never, nil
		}
	}
}

func (t *trial) inject(ctx context.Context, f fault) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, harness.StallTimeout)
	defer cancel()
	leader, status, err := t.cluster.Leader(ctx)
	if err := cmp.Or(err, t.poll(ctx)); err != nil {
		return time.Time{}, err
	}
	t.report("Elections before the fault", float64(status.Term-t.term))
	t.counted, t.term = clients.Progress{}, status.Term
	if t.printTimeline {
		log.Printf("  %s the fault starts, and n%d leads in term %d", time.Now().Format(timelineClock), leader, t.term)
	}
	return f(ctx, t.cluster, leader)
}

// reportMemory omits its figures if the nodes are too busy to respond.
func (t *trial) reportMemory(ctx context.Context) {
	if t.clients < clientsForMemory {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	leader, _, leaderErr := t.cluster.Leader(ctx)
	used, err := t.cluster.memory(ctx)
	if err := cmp.Or(leaderErr, err); err != nil {
		log.Printf("  cannot measure the memory: %v", err)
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
	report("Follower's", (leader+1)%cluster.Replicas, (leader+2)%cluster.Replicas)
}

// finish removes the CPU limit and the clients, so that even a collapsed cluster can be inspected.
func (t *trial) finish(ctx context.Context) error {
	t.cluster.limitCPU(0)
	ledger, err := t.drivers.stop(ctx)
	if err != nil {
		return err
	}
	_, status, err := t.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	t.report("Elections", float64(status.Term-t.term))
	t.report("New connections", float64(t.counted.Connections))
	t.report("Failed dials", float64(t.counted.FailedDials))
	if t.locks > 0 {
		return nil
	}
	t.report("Failed writes, not applied", float64(t.counted.NotApplied))
	t.report("Failed writes, outcome unknown", float64(t.counted.Unknown))
	var versions map[string]int64
	err = t.cluster.Poll(ctx, func(ctx context.Context) (err error) {
		versions, err = t.cluster.admin().versions(ctx, clients.KeyPrefix)
		return err
	})
	return cmp.Or(err, ledger.Balance(versions))
}
