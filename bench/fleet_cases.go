package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/fleet"
)

const (
	smallNode      = 0.1 // cores
	writeDeadline  = 5 * time.Second
	overloadFactor = 2
	fleetProcesses = 4
	// saturatingWrites in flight keep a node busy even though its CPU limit adds latency.
	saturatingWrites = 1024
	// gentleJoins is how many clients of a process connect at a time during a warm-up.
	gentleJoins = 4
	// fleetSettleTime lets kvonce's clients close the connections of their first search for the
	// leader, and open their standby connections.
	fleetSettleTime = 18 * time.Second
	// idleTime is a multiple of the intervals at which clients and nodes ping.
	idleTime = 40 * time.Second
)

// fleetCase is one situation that the fleet command measures.
type fleetCase struct {
	name, systems  string
	measure        func(*fleetTrial, context.Context) error
	clients, locks int     // locks is per client
	rate           float64 // writes per second of all clients together
	cpu            float64 // cores per node; 0 means no limit
	deadline       time.Duration
	processes      int  // that share the clients
	unpaced        bool // each client starts a write as soon as its previous one has ended
}

var fleetCases = []fleetCase{
	{name: "kill", measure: recoveryFrom(killLeader), clients: 400, rate: 50, cpu: smallNode, systems: allFleetSystems},
	{name: "transfer", measure: recoveryFrom(transferLeader), clients: 400, rate: 50, cpu: smallNode},
	{name: "rolling", measure: recoveryFrom(restartInTurn), clients: 400, rate: 50, cpu: smallNode},
	{name: "restart", measure: recoveryFrom(restartTogether), clients: 400, rate: 50, cpu: smallNode},
	{name: "start", measure: (*fleetTrial).startTogether, clients: 400, rate: 50, cpu: smallNode},
	overloadCase(1), overloadCase(16), overloadCase(128),
	{name: "kill-large", measure: recoveryFrom(killLeader), clients: 2000, rate: 500},
	{name: "locks", measure: (*fleetTrial).holdLocks, clients: 20, locks: 1000},
	{name: "holders", measure: (*fleetTrial).holdLocks, clients: 1000, locks: 1},
	{name: "freeze", measure: recoveryFrom(freezeLeader), clients: 1, rate: 100, systems: "current,release"},
	{name: "idle", measure: (*fleetTrial).idle, clients: 2000, rate: 1, systems: "current,release"},
	{name: "crowd", measure: (*fleetTrial).crowd, clients: 6000, processes: 1, unpaced: true},
}

func overloadCase(clients int) fleetCase {
	return fleetCase{name: fmt.Sprint("overload", clients), measure: (*fleetTrial).overload, clients: clients,
		cpu: smallNode, deadline: time.Second, systems: "current,release"}
}

// with applies the flags and the defaults.
func (c fleetCase) with(flags fleetCase) fleetCase {
	c.systems = cmp.Or(flags.systems, c.systems, "current,release,etcd")
	c.clients = cmp.Or(flags.clients, c.clients)
	c.deadline = cmp.Or(flags.deadline, c.deadline, writeDeadline)
	c.processes = cmp.Or(flags.processes, c.processes, fleetProcesses)
	if c.locks > 0 {
		c.locks = cmp.Or(flags.locks, c.locks)
	} else {
		c.rate = cmp.Or(flags.rate, c.rate)
	}
	if flags.cpu >= 0 {
		c.cpu = flags.cpu
	}
	return c
}

func (c fleetCase) systemNames() []string { return strings.Split(c.systems, ",") }

// needsCapacity reports whether the case's rate must be measured first.
func (c fleetCase) needsCapacity() bool { return c.rate == 0 && c.locks == 0 && !c.unpaced }

func (c fleetCase) String() string {
	load, limit := fmt.Sprintf("%g writes/s", c.rate), "no CPU limit"
	if c.needsCapacity() {
		load = "twice the capacity"
	} else if c.locks > 0 {
		load = fmt.Sprintf("%d locks", c.clients*c.locks)
	} else if c.unpaced {
		load = "one write in flight each"
	}
	if c.cpu > 0 {
		limit = fmt.Sprintf("%g cores per node", c.cpu)
	}
	return fmt.Sprintf("%s: a fleet of %d, %s, %s", c.name, c.clients, load, limit)
}

// fleetFault disturbs the cluster, and returns the time from which the recovery is measured.
type fleetFault func(ctx context.Context, c *fleetCluster, leader int) (time.Time, error)

func killLeader(_ context.Context, c *fleetCluster, leader int) (time.Time, error) {
	return time.Now(), c.stopNode(leader, syscall.SIGKILL)
}

func freezeLeader(_ context.Context, c *fleetCluster, leader int) (time.Time, error) {
	return time.Now(), c.freezeNode(leader)
}

func transferLeader(ctx context.Context, c *fleetCluster, leader int) (time.Time, error) {
	began := time.Now()
	if err := c.admin.transfer(ctx, c, leader, (leader+1)%nodes); err != nil {
		logf("  the transfer reported: %v", err) // The fleet can depose the new leader before the response.
	}
	return began, nil
}

// restartInTurn restarts the leader last, and the recovery starts with that node's shutdown.
func restartInTurn(ctx context.Context, c *fleetCluster, leader int) (began time.Time, err error) {
	for i := (leader + 1) % nodes; ; i = (i + 1) % nodes {
		began = time.Now()
		if err := errors.Join(c.stopNode(i, syscall.SIGTERM), c.startNode(i)); err != nil || i == leader {
			return began, err
		}
		ready := func(ctx context.Context, _ int64) error { return c.admin.checkReady(ctx, c.endpoints[i]) }
		if err := retry(ctx, 0, ready); err != nil {
			return began, fmt.Errorf("node %d after its restart: %w", i, err)
		}
	}
}

func restartTogether(_ context.Context, c *fleetCluster, _ int) (began time.Time, err error) {
	for i := range nodes {
		err = errors.Join(err, c.stopNode(i, syscall.SIGKILL))
	}
	began = time.Now()
	for i := range nodes {
		err = errors.Join(err, c.startNode(i))
	}
	return began, err
}

func recoveryFrom(fault fleetFault) func(*fleetTrial, context.Context) error {
	return func(t *fleetTrial, ctx context.Context) error {
		if err := t.warmUp(ctx, "Offer", t.rate); err != nil {
			return err
		}
		if err := t.settle(ctx); err != nil {
			return err
		}
		if steady, err := t.awaitRate(ctx, time.Now(), t.hold/2); err != nil || steady == never {
			return cmp.Or(err, errors.New("the cluster does not sustain the rate even before the fault"))
		}
		began, err := t.inject(ctx, fault)
		if err != nil {
			return err
		}
		seconds, err := t.awaitRate(ctx, began, t.hold)
		t.report("Recovery (s)", seconds)
		return err
	}
}

// warmUp connects the clients a few at a time. Only then does it limit the nodes and start a load.
func (t *fleetTrial) warmUp(ctx context.Context, load string, size any) error {
	if err := t.drivers.start(ctx, "Join", gentleJoins); err != nil {
		return err
	}
	if seconds, err := t.await(ctx, stallTimeout, t.allJoined); err != nil || seconds == never {
		return cmp.Or(err, fmt.Errorf("only %d clients wrote during the warm-up: %s", t.total.Joined, t.total.LastError))
	}
	t.counted = fleet.Progress{}
	t.cluster.limitCPU(t.cpu)
	return t.drivers.start(ctx, load, size)
}

// settle measures a large fleet's memory once only its lasting connections are open.
func (t *fleetTrial) settle(ctx context.Context) error {
	if t.clients < clientsForMemory {
		return nil
	}
	t.cluster.limitCPU(0)
	defer t.cluster.limitCPU(t.cpu)
	_, err := t.await(ctx, fleetSettleTime, func() bool { return t.system.clients == fromEtcd })
	t.reportMemory(ctx)
	return err
}

func (t *fleetTrial) allJoined() bool { return t.total.Joined == t.clients }

// awaitRate returns the seconds from began until the offered rate returned.
func (t *fleetTrial) awaitRate(ctx context.Context, began time.Time, hold time.Duration) (float64, error) {
	seconds := never
	_, err := t.await(ctx, t.patience+hold-time.Since(began), func() bool {
		took, ok := t.total.Acks.Recovery(began, t.polled, t.rate, hold)
		if ok {
			seconds = took.Seconds()
		}
		return ok
	})
	return seconds, err
}

func (t *fleetTrial) startTogether(ctx context.Context) error {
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
func (t *fleetTrial) crowd(ctx context.Context) error {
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
func (t *fleetTrial) idle(ctx context.Context) error {
	if err := t.warmUp(ctx, "Offer", t.rate); err != nil {
		return err
	}
	if err := t.settle(ctx); err != nil {
		return err
	}
	var before, after fleetTimeline
	before.start(t.cluster)
	_, err := t.await(ctx, idleTime, func() bool { return false })
	after.start(t.cluster)
	var used time.Duration
	for i := range nodes {
		used += after.cpu[i] - before.cpu[i]
	}
	t.report("CPU per node (% of a core)", 100*used.Seconds()/after.began.Sub(before.began).Seconds()/nodes)
	return err
}

func (t *fleetTrial) saturate(ctx context.Context) (float64, error) {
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

func (t *fleetTrial) overload(ctx context.Context) error {
	if err := t.warmUp(ctx, "Offer", t.rate); err != nil {
		return err
	}
	rate, err := t.settledRate(ctx, t.duration)
	t.report("Offered (writes/s)", t.rate)
	t.report("Successful writes / capacity", rate/(t.rate/overloadFactor))
	return err
}

// settledRate observes the load for d. It ignores the first fifth, in which the queues fill.
func (t *fleetTrial) settledRate(ctx context.Context, d time.Duration) (float64, error) {
	began := time.Now()
	_, err := t.await(ctx, d, func() bool { return false })
	return t.total.Acks.Rate(began.Add(d/5), d-d/5), err
}

// holdLocks observes the locks for one TTL before the leader is killed, and for two afterwards,
// because a new leader may grant each lock a whole TTL.
func (t *fleetTrial) holdLocks(ctx context.Context) error {
	if err := t.acquireLocks(ctx); err != nil {
		return err
	}
	allLost := func() bool { return t.total.Lost == t.total.Acquired }
	if _, err := t.await(ctx, fleet.LockTTL, allLost); err != nil {
		return err
	}
	lostBefore := t.total.Lost
	if !allLost() {
		if _, err := t.inject(ctx, killLeader); err != nil {
			return err
		}
		lostBefore = t.total.Lost - t.counted.Lost
	}
	_, err := t.await(ctx, 2*fleet.LockTTL, allLost)
	t.report("Locks acquired", float64(t.total.Acquired))
	t.report("Locks lost before the kill", float64(lostBefore))
	t.report("Locks lost after the kill", float64(t.total.Lost-lostBefore))
	return err
}

func (t *fleetTrial) acquireLocks(ctx context.Context) error {
	t.cluster.limitCPU(t.cpu)
	began, wanted := time.Now(), t.clients*t.locks
	if err := t.drivers.start(ctx, "Hold", t.locks); err != nil {
		return err
	}
	_, err := t.await(ctx, t.patience, func() bool { return t.total.Acquired+t.total.NotAcquired == wanted })
	seconds := never
	if t.total.Acquired == wanted {
		seconds = time.Since(began).Seconds()
		t.reportMemory(ctx)
	}
	t.report("Time until all locks are acquired (s)", seconds)
	return err
}
