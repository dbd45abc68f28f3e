//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	fleetSize = 300
	// fleetInterval is the period of a client's writes, and also their deadline.
	fleetInterval = 5 * time.Second
	// The surviving nodes run for fleetCPUShare of the time, until every client has written again.
	// The limit ends after fleetLimitTime in any case, so that a slow machine cannot fail the run.
	fleetCPUShare  = 0.05
	fleetLimitTime = 15 * time.Second

	// A client needs at most one connection to each surviving node, and the cluster one election.
	// The bounds leave a margin for a busy machine.
	maxDialsPerClient = 5
	maxFleetTerms     = 4
)

func fleetFailover() *Scenario {
	return &Scenario{
		Name: "fleet",
		About: "the leader of 300 TLS clients is killed while the other nodes are short of CPU time; " +
			"every client writes again, after a bounded number of connections and elections",
		Backend: cluster.Loopback, Balanced: true, NoBackground: true,
		Flags:     raftTimeoutFlags(2 * time.Second), // a busy machine alone must not cause elections
		Workloads: mixed, Workers: 1, Rate: 10,
		Steps:  killUnderFleet,
		Expect: check.Expect{Applied: atLeast(5, history.Append, history.Increment), LeaderChanges: 1, Kills: 1},
	}
}

// fleet is many separate clients that bypass the proxies. Each writes only its own key.
type fleet struct {
	members []*fleetMember
	// dials counts the connections to each node's address. Each costs that node a handshake.
	dials map[string]*atomic.Int64
	// killed is set once the leader has exited.
	killed atomic.Bool
}

type fleetMember struct {
	*client.Client
	key                   string
	acknowledged, unknown uint64
	resumed               atomic.Bool // a write that started after the kill has succeeded
}

func killUnderFleet(ctx context.Context, r *Run) error {
	f := &fleet{dials: map[string]*atomic.Int64{}}
	for _, address := range r.Cluster.Endpoints() {
		f.dials[address] = new(atomic.Int64)
	}
	defer f.close(ctx)
	for range fleetSize {
		if err := f.join(ctx, r); err != nil {
			return err
		}
	}
	stop := f.startWriting(ctx)
	kill := fault.Kill(fault.Leader)
	killNode := kill.Inject
	kill.Inject = func(ctx context.Context, e *fault.Env, leader []*cluster.Node) error {
		return f.checkFailover(ctx, r, leader[0], func() error { return killNode(ctx, e, leader) })
	}
	err := kill.For(ctx, r.Env, 0)
	stop()
	return errors.Join(err, f.balance(ctx))
}

// join adds a client, and waits for its first write.
func (f *fleet) join(ctx context.Context, r *Run) error {
	c, err := client.Open(ctx, client.WithEndpoints(r.Cluster.Endpoints()...), r.balancer.as(writerName),
		client.WithDialOptions(grpc.WithContextDialer(f.dial)), client.WithLogger(quiet))
	if err != nil {
		return err
	}
	m := &fleetMember{Client: c, key: fmt.Sprint("fleet/", len(f.members))}
	f.members = append(f.members, m)
	return fault.Until(ctx, settleTimeout, m.write)
}

func (f *fleet) dial(ctx context.Context, address string) (net.Conn, error) {
	f.dials[address].Add(1)
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

func (m *fleetMember) write(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, fleetInterval)
	defer cancel()
	_, err := m.Put(ctx, m.key, nil)
	if err == nil {
		m.acknowledged++
	} else if client.OutcomeOf(err) != client.NotApplied {
		m.unknown++
	}
	return err
}

// startWriting spreads the clients' writes evenly over time.
func (f *fleet) startWriting(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var writers sync.WaitGroup
	for i, m := range f.members {
		writers.Go(func() {
			workload.Sleep(ctx, time.Duration(i)*fleetInterval/fleetSize)
			for ctx.Err() == nil {
				next, afterKill := time.Now().Add(fleetInterval), f.killed.Load()
				if m.write(ctx) == nil && afterKill {
					m.resumed.Store(true)
				}
				workload.Sleep(ctx, time.Until(next))
			}
		})
	}
	return func() { cancel(); writers.Wait() }
}

// checkFailover kills the leader, waits until every client has written again, and bounds the cost.
func (f *fleet) checkFailover(ctx context.Context, r *Run, leader *cluster.Node, kill func() error) error {
	survivors := slices.DeleteFunc(r.Cluster.Nodes(), func(n *cluster.Node) bool { return n == leader })
	dialsBefore, termBefore, err := f.counts(ctx, survivors)
	if err != nil {
		return err
	}
	if err := f.killWhileThrottled(ctx, survivors, kill); err != nil {
		return err
	}
	if err := fault.Until(ctx, settleTimeout, f.allResumed); err != nil {
		return &fault.Misbehaviour{Text: err.Error()}
	}
	dials, term, err := f.counts(ctx, survivors)
	if err != nil {
		return err
	}
	cost := fmt.Sprintf("the failover of %d clients took %d connections (at most %d) and %d terms (at most %d)",
		fleetSize, dials-dialsBefore, maxDialsPerClient*fleetSize, term-termBefore, maxFleetTerms)
	r.Recorder.Event(history.Event{Type: history.Note, Text: cost})
	if dials-dialsBefore > maxDialsPerClient*fleetSize || term-termBefore > maxFleetTerms {
		return &fault.Misbehaviour{Text: cost}
	}
	return nil
}

func (f *fleet) killWhileThrottled(ctx context.Context, survivors []*cluster.Node, kill func() error) error {
	for _, n := range survivors {
		unthrottle, err := n.Throttle(fleetCPUShare)
		if err != nil {
			return err
		}
		defer unthrottle()
	}
	if err := kill(); err != nil {
		return err
	}
	f.killed.Store(true)
	_ = fault.Until(ctx, fleetLimitTime, f.allResumed) // the caller continues to wait without the limit
	return nil
}

func (f *fleet) allResumed(context.Context) error {
	for _, m := range f.members {
		if !m.resumed.Load() {
			return fmt.Errorf("the client of %s has not written since the leader was killed", m.key)
		}
	}
	return nil
}

// counts returns the fleet's connections to some nodes so far, and the highest term of those nodes.
func (f *fleet) counts(ctx context.Context, nodes []*cluster.Node) (dials int64, term uint64, err error) {
	for _, n := range nodes {
		dials += f.dials[n.ClientAddress()].Load()
		err = errors.Join(err, fault.Until(ctx, settleTimeout, func(ctx context.Context) error {
			status, err := n.Status(ctx)
			term = max(term, status.GetTerm())
			return err
		}))
	}
	return dials, term, err
}

// balance compares each key's version, which counts its applied writes, with its client's outcomes.
func (f *fleet) balance(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	versions := map[string]uint64{}
	for kv, err := range f.members[0].List(ctx, "fleet/") {
		if err != nil {
			return err
		}
		versions[kv.Key] = kv.Version
	}
	for _, m := range f.members {
		if applied := versions[m.key]; applied < m.acknowledged || applied > m.acknowledged+m.unknown {
			return &fault.Misbehaviour{Text: fmt.Sprintf("%s has %d writes, but %d were acknowledged and %d unknown",
				m.key, applied, m.acknowledged, m.unknown)}
		}
	}
	return nil
}

func (f *fleet) close(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	for _, m := range f.members {
		_ = m.Close(ctx) // the ledger has already accounted for unresolved writes
	}
}
