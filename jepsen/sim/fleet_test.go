package sim

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// The fleet consists of groups, because a pool names its workers by letters.
	fleetGroups, fleetGroupSize = 3, 20
	fleetSize                   = fleetGroups * fleetGroupSize
	// Accepting the whole fleet takes a node far longer than a client waits for one attempt.
	minAcceptTime, maxAcceptTime = 80 * time.Millisecond, 120 * time.Millisecond
	// maxConnectionsPerClient limits the average number of new connections that a leader change costs.
	maxConnectionsPerClient = 4
	// fleetSeedShare is the number of selected seeds for each one that also runs a fleet.
	fleetSeedShare = 20
)

// acceptSlowdown multiplies the time to accept a connection. Behind the balancer, fewer clients move,
// and they spread over both other nodes, so a queue forms only if accepting takes longer.
var acceptSlowdown = map[route]time.Duration{direct: 1, balancedRoute: 6, pinnedRoute: 6}

// Clients that gave up on a connection and opened another would keep the nodes accepting
// connections that nobody waits for any longer.
func TestFleetResumesAfterALeaderKill(t *testing.T) {
	slow.Test(t)
	for seed, last := selectedSeeds(t); seed <= last; seed += fleetSeedShare {
		for _, route := range []route{direct, balancedRoute, pinnedRoute} {
			t.Run(fmt.Sprint(route, "-", seed), func(t *testing.T) {
				simulate(t, func(w *world) { (&fleet{round: newRound(w, mix{seed: seed, route: route})}).run() })
			})
		}
	}
}

// fleet is a round with many clients, whose only fault is a leader kill.
type fleet struct {
	*round
	// connections counts the dials that reached a running node.
	connections atomic.Int64
}

func (f *fleet) run() {
	f.basis.Expect.Applied = map[history.Kind]int{history.Increment: 2 * fleetSize}
	defer f.judge()
	go f.observe()
	finish := f.startClients()
	f.awaitWriteOfEachClient()
	time.Sleep(upTo(f.random, time.Second))

	f.slowAccepts(acceptSlowdown[f.route] * (minAcceptTime + upTo(f.random, maxAcceptTime-minAcceptTime)))
	f.connections.Store(0)
	f.kill(f.leader())
	f.basis.Windows = []check.Window{{Name: "killed", From: f.recorder.Now(), Recovery: recoveryLimit}}
	f.awaitWriteOfEachClient()
	assert.LessOrEqual(f.t, int(f.connections.Load()), maxConnectionsPerClient*fleetSize, "new connections")

	f.slowAccepts(0)
	finish()
	f.startStopped()
	f.await("all nodes to reach one index", f.recordDigests)
}

func (f *fleet) startClients() (finish func()) {
	open := func(ctx context.Context, _ int, options ...client.Option) (*client.Client, error) {
		return f.openWriter(ctx, append(options, withDialer(f.dialAndCount))...)
	}
	pool := &workload.Pool{Recorder: f.recorder, Seed: f.seed, Workers: fleetGroupSize, Rate: fleetGroupSize / 2,
		WriteTimeout: 2 * time.Second, Open: open, Nodes: len(f.slots)}
	groups := slices.Repeat([]workload.Workload{workload.Counters()}, fleetGroups)
	traffic, stop := context.WithCancel(f.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(f.t, pool.Run(traffic, groups...)) })
	return func() {
		stop()
		running.Wait()
		ctx, cancel := context.WithTimeout(f.t.Context(), patience)
		defer cancel()
		require.NoError(f.t, pool.Final(ctx))
	}
}

func (f *fleet) dialAndCount(ctx context.Context, address string) (net.Conn, error) {
	c, err := f.dialer()(ctx, address)
	if err == nil {
		f.connections.Add(1)
	}
	return c, err
}

func (f *fleet) awaitWriteOfEachClient() {
	since, writers := f.recorder.Now(), map[string]bool{}
	defer func() {
		f.t.Logf("%d of %d clients wrote within %v, with %d new connections",
			len(writers), fleetSize, time.Duration(f.recorder.Now()-since), f.connections.Load())
	}()
	f.await("a write of each client", func() bool {
		ops, _ := f.recorder.History()
		for _, op := range ops {
			if op.Kind == history.Increment && op.Outcome == history.Applied && op.Start >= since {
				writers[op.Process] = true
			}
		}
		return len(writers) == fleetSize
	})
}
