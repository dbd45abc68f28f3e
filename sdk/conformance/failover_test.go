//go:build unix

package conformance

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/localcluster/clustertest"
)

func TestFailover(t *testing.T) {
	sdks := enabledSDKs(t)
	t.Parallel()
	c := startCluster(t, currentVersion(t))
	drivers := startDrivers(t, sdks, c)

	t.Run("leader kills", func(t *testing.T) {
		l := startLoad(t, c, drivers, drivers...)
		for range 6 {
			leader := clustertest.WaitReady(t, c.Cluster)
			c.kill(t, leader)
			l.awaitProgress()
			c.start(t, leader)
		}
		l.verify()
	})

	// Freeze every node once, so that the test covers both the leader and each client's current
	// endpoint.
	t.Run("frozen nodes", func(t *testing.T) {
		l := startLoad(t, c, drivers, drivers...)
		for _, n := range c.members {
			require.NoError(t, n.Pause(t.Context()))
			l.awaitProgress()
			require.NoError(t, n.Continue(t.Context()))
			clustertest.WaitReady(t, c.Cluster)
		}
		l.verify()
	})
}

// load is a set of workers that all increment one counter and deliver the same sequence of
// messages.
type load struct {
	t       *testing.T
	cluster *cluster
	name    string // name of both the counter and the consumer
	rounds  []*atomic.Int64
	stop    func()
	failed  atomic.Bool
	watches []*call // watches on the counter

	mu         sync.Mutex
	increments []int           // the values returned by the increments
	deliveries map[int][]*call // keyed by message number
}

// startLoad starts workers on the drivers, and starts a watch on the counter in each of the
// watchers.
func startLoad(t *testing.T, c *cluster, drivers []*driver, watchers ...*driver) *load {
	const workersPerDriver = 6
	l := &load{t: t, cluster: c, name: rand.Text(), deliveries: map[int][]*call{}}
	for _, d := range watchers {
		l.watches = append(l.watches, connect(t, d, c).startWatch(object{"key": l.name, "heartbeat_ms": 250}))
	}
	var stopping atomic.Bool
	var workers sync.WaitGroup
	l.stop = func() {
		stopping.Store(true)
		workers.Wait()
	}
	t.Cleanup(l.stop)
	for _, d := range drivers {
		for range workersPerDriver {
			// Each worker has its own client, so that some workers are likely to be connected to
			// whichever node fails.
			client, rounds := connect(t, d, c), new(atomic.Int64)
			l.rounds = append(l.rounds, rounds)
			workers.Go(func() {
				for ; !stopping.Load(); rounds.Add(1) {
					if !assert.NoError(t, l.round(client)) {
						l.failed.Store(true)
						return
					}
				}
			})
		}
	}
	l.awaitProgress()
	return l
}

// round increments the counter and delivers a message. About two other rounds deliver the same
// message.
func (l *load) round(c *client) error {
	var text string
	if err := c.increment(l.name).decode(&text); err != nil {
		return err
	}
	value, err := strconv.Atoi(text)
	if err != nil {
		return err
	}
	delivery := c.once(l.name, fmt.Sprint(value/3), returning(value))
	l.mu.Lock()
	l.increments = append(l.increments, value)
	l.deliveries[value/3] = append(l.deliveries[value/3], delivery)
	l.mu.Unlock()
	return delivery.decode(new(int))
}

// awaitProgress waits until every worker has finished a round that started after this call.
func (l *load) awaitProgress() {
	l.t.Helper()
	var targets []int64
	for _, rounds := range l.rounds {
		targets = append(targets, rounds.Load()+2)
	}
	for i, rounds := range l.rounds {
		eventually(l.t, "every worker makes progress", func() bool { return l.failed.Load() || rounds.Load() >= targets[i] })
	}
	require.False(l.t, l.failed.Load(), "a worker failed")
	l.mu.Lock()
	increments := len(l.increments)
	l.mu.Unlock()
	for _, w := range l.watches {
		w.awaitChanges(increments)
	}
}

// verify stops the load and checks that every increment and every message took effect exactly once.
func (l *load) verify() {
	l.stop()
	require.Equal(l.t, strconv.Itoa(len(l.increments)), l.cluster.value(l.t, l.name))
	slices.Sort(l.increments)
	for i, value := range l.increments {
		require.Equal(l.t, i+1, value, "each increment must return its own value")
	}
	var changes []string
	for _, value := range l.increments {
		changes = append(changes, fmt.Sprintf("put %s=%d", l.name, value))
	}
	for _, w := range l.watches {
		w.endsWithChanges(changes...)
	}
	for key, deliveries := range l.deliveries {
		require.Equal(l.t, 1, count("effect", deliveries...), "message %d", key)
		for _, delivery := range deliveries {
			delivery.returns(resultOf[int](deliveries[0]))
		}
	}
	l.t.Logf("%d increments and %d messages", len(l.increments), len(l.deliveries))
}
