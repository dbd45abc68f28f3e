package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/bench/fleet/clients"
	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

func recoveryFrom(f fault) func(*trial, context.Context) error {
	return func(t *trial, ctx context.Context) error {
		if err := t.warmUp(ctx, "Offer", t.rate); err != nil {
			return err
		}
		if err := t.settle(ctx); err != nil {
			return err
		}
		if steady, err := t.awaitRate(ctx, time.Now(), t.hold/2); err != nil || steady == table.Never {
			return cmp.Or(err, errors.New("the cluster does not sustain the rate even before the fault"))
		}
		began, err := t.inject(ctx, f)
		if err != nil {
			return err
		}
		seconds, err := t.awaitRate(ctx, began, t.hold)
		t.report("Recovery (s)", seconds)
		return err
	}
}

// warmUp connects the clients a few at a time. Only then does it limit the nodes and start a load.
func (t *trial) warmUp(ctx context.Context, load string, size any) error {
	if err := t.drivers.start(ctx, "Join", gentleJoins); err != nil {
		return err
	}
	if seconds, err := t.await(ctx, harness.StallTimeout, t.allJoined); err != nil || seconds == table.Never {
		return cmp.Or(err, fmt.Errorf("only %d clients wrote during the warm-up: %s", t.total.Joined, t.total.LastError))
	}
	t.counted = clients.Progress{}
	t.cluster.limitCPU(t.cpu)
	return t.drivers.start(ctx, load, size)
}

// settle measures a large fleet's memory once only its lasting connections are open.
func (t *trial) settle(ctx context.Context) error {
	if t.clients < clientsForMemory {
		return nil
	}
	t.cluster.limitCPU(0)
	defer t.cluster.limitCPU(t.cpu)
	_, err := t.await(ctx, settleTime, t.system.isEtcd)
	t.reportMemory(ctx)
	return err
}

func (t *trial) allJoined() bool { return t.total.Joined == t.clients }

// awaitRate returns the seconds from began until the offered rate returned.
func (t *trial) awaitRate(ctx context.Context, began time.Time, hold time.Duration) (float64, error) {
	seconds := table.Never
	_, err := t.await(ctx, t.patience+hold-time.Since(began), func() bool {
		took, ok := t.total.Acks.Recovery(began, t.polled, t.rate, hold)
		if ok {
			seconds = took.Seconds()
		}
		return ok
	})
	return seconds, err
}

func (t *trial) startTogether(ctx context.Context) error {
	t.cluster.limitCPU(t.cpu)
	began := time.Now()
	if err := errors.Join(t.drivers.start(ctx, "Offer", t.rate), t.drivers.start(ctx, "Join", t.clients)); err != nil {
		return err
	}
	starting := time.Since(began)
	seconds, err := t.await(ctx, t.patience, t.allJoined)
	t.report("Time until all have written (s)", starting.Seconds()+seconds)
	t.report("Clients that have written", float64(t.total.Joined))
	return err
}

// crowd starts all clients at once, with a load that leaves their process short of CPU time.
func (t *trial) crowd(ctx context.Context) error {
	t.cluster.limitCPU(t.cpu)
	began := time.Now()
	whole := 2 * t.patience
	third := whole / 3
	if err := t.drivers.start(ctx, "Saturate", t.clients); err != nil {
		return err
	}
	starting := time.Since(began)
	seconds, err := t.await(ctx, whole-starting, t.allJoined)
	if err != nil {
		return err
	}
	_, err = t.await(ctx, whole-time.Since(began), func() bool { return false })
	t.report("Time until all have written (s)", starting.Seconds()+seconds)
	t.report("Writes/s from the start", t.total.Acks.Rate(began, whole))
	t.report("Writes/s in the last third", t.total.Acks.Rate(began.Add(whole-third), third))
	return err
}

// idle measures what it costs the nodes to keep the connections of a fleet that hardly writes.
func (t *trial) idle(ctx context.Context) error {
	if err := t.warmUp(ctx, "Offer", t.rate); err != nil {
		return err
	}
	if err := t.settle(ctx); err != nil {
		return err
	}
	var before, after timeline
	before.start(t.cluster)
	_, err := t.await(ctx, idleTime, func() bool { return false })
	after.start(t.cluster)
	var used time.Duration
	for i := range cluster.Replicas {
		used += after.cpu[i] - before.cpu[i]
	}
	t.report("CPU per node (% of a core)", 100*used.Seconds()/after.began.Sub(before.began).Seconds()/cluster.Replicas)
	return err
}

func (t *trial) saturate(ctx context.Context) (float64, error) {
	if err := t.warmUp(ctx, "Saturate", saturatingWrites); err != nil {
		return 0, err
	}
	rate, err := t.settledRate(ctx, t.duration/2)
	if err == nil && rate == 0 {
		err = errors.New("no write succeeded")
	}
	t.report("Capacity (writes/s)", rate)
	return rate, err
}

func (t *trial) overload(ctx context.Context) error {
	if err := t.warmUp(ctx, "Offer", t.rate); err != nil {
		return err
	}
	rate, err := t.settledRate(ctx, t.duration)
	t.report("Offered (writes/s)", t.rate)
	t.report("Successful writes / capacity", rate/(t.rate/t.overloadFactor))
	return err
}

// settledRate observes the load for d. It ignores the first fifth, in which the queues fill.
func (t *trial) settledRate(ctx context.Context, d time.Duration) (float64, error) {
	began := time.Now()
	_, err := t.await(ctx, d, func() bool { return false })
	return t.total.Acks.Rate(began.Add(d/5), d-d/5), err
}

// holdLocks observes the locks for one TTL before the leader is killed, and for two afterwards,
// because a new leader may grant each lock a whole TTL.
func (t *trial) holdLocks(ctx context.Context) error {
	if err := t.acquireLocks(ctx); err != nil {
		return err
	}
	allLost := func() bool { return t.total.Lost == t.total.Acquired }
	if _, err := t.await(ctx, clients.LockTTL, allLost); err != nil {
		return err
	}
	lostBefore := t.total.Lost
	if !allLost() {
		if _, err := t.inject(ctx, killLeader); err != nil {
			return err
		}
		lostBefore = t.total.Lost - t.counted.Lost
	}
	_, err := t.await(ctx, 2*clients.LockTTL, allLost)
	t.report("Locks acquired", float64(t.total.Acquired))
	t.report("Locks lost before the kill", float64(lostBefore))
	t.report("Locks lost after the kill", float64(t.total.Lost-lostBefore))
	return err
}

func (t *trial) acquireLocks(ctx context.Context) error {
	t.cluster.limitCPU(t.cpu)
	began, wanted := time.Now(), t.clients*t.locks
	if err := t.drivers.start(ctx, "Hold", t.locks); err != nil {
		return err
	}
	_, err := t.await(ctx, t.patience, func() bool { return t.total.Acquired+t.total.NotAcquired == wanted })
	seconds := table.Never
	if t.total.Acquired == wanted {
		seconds = time.Since(began).Seconds()
		t.reportMemory(ctx)
	}
	t.report("Time until all locks are acquired (s)", seconds)
	return err
}
