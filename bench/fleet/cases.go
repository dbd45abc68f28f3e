package fleet

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"
)

const (
	smallNode        = 0.1 // cores
	writeDeadline    = 5 * time.Second
	defaultProcesses = 4
	// saturatingWrites in flight keep a node busy even though its CPU limit adds latency.
	saturatingWrites = 1024
	// gentleJoins is how many clients of a process connect at a time during a warm-up.
	gentleJoins = 4
	// settleTime lets kvonce's clients close the connections of their first search for the leader,
	// and open their standby connections.
	settleTime = 18 * time.Second
	// idleTime is a multiple of the intervals at which clients and nodes ping.
	idleTime = 40 * time.Second
)

// fleetCase is one situation that the fleet command measures.
type fleetCase struct {
	name, systems  string
	measure        func(*trial, context.Context) error
	clients, locks int     // locks is per client
	rate           float64 // writes per second of all clients together
	cpu            float64 // cores per node; 0 means no limit
	deadline       time.Duration
	processes      int     // that share the clients
	unpaced        bool    // each client starts a write as soon as its previous one has ended
	messages       bool    // see clients.Job
	overloadFactor float64 // the offered rate relative to the capacity
}

var allCases = []fleetCase{
	{name: "kill", measure: recoveryFrom(killLeader), clients: 400, rate: 50, cpu: smallNode, systems: allSystems},
	{name: "transfer", measure: recoveryFrom(transferLeader), clients: 400, rate: 50, cpu: smallNode},
	{name: "rolling", measure: recoveryFrom(restartInTurn), clients: 400, rate: 50, cpu: smallNode},
	{name: "restart", measure: recoveryFrom(restartTogether), clients: 400, rate: 50, cpu: smallNode},
	{name: "start", measure: (*trial).startTogether, clients: 400, rate: 50, cpu: smallNode},
	overloadCase(1), overloadCase(16), overloadCase(128),
	{name: "burst", measure: (*trial).burst, clients: 16, cpu: smallNode, systems: "kvonce", messages: true,
		overloadFactor: burstFactor, deadline: burstPatience},
	{name: "kill-large", measure: recoveryFrom(killLeader), clients: 2000, rate: 500},
	{name: "locks", measure: (*trial).holdLocks, clients: 20, locks: 1000},
	{name: "holders", measure: (*trial).holdLocks, clients: 1000, locks: 1},
	{name: "freeze", measure: recoveryFrom(freezeLeader), clients: 1, rate: 100, systems: "kvonce"},
	{name: "idle", measure: (*trial).idle, clients: 2000, rate: 1, systems: "kvonce"},
	{name: "crowd", measure: (*trial).crowd, clients: 6000, processes: 1, unpaced: true},
}

func overloadCase(clients int) fleetCase {
	return fleetCase{name: fmt.Sprint("overload", clients), measure: (*trial).overload, clients: clients,
		cpu: smallNode, deadline: time.Second, systems: "kvonce", overloadFactor: 2}
}

// with applies the flags and the defaults.
func (c fleetCase) with(flags fleetCase) fleetCase {
	c.systems = cmp.Or(flags.systems, c.systems, "kvonce,etcd")
	c.clients = cmp.Or(flags.clients, c.clients)
	c.deadline = cmp.Or(flags.deadline, c.deadline, writeDeadline)
	c.processes = cmp.Or(flags.processes, c.processes, defaultProcesses)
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
		load = fmt.Sprintf("%g times the capacity", c.overloadFactor)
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
