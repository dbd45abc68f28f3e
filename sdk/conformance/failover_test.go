//go:build unix

package conformance

import (
	"crypto/rand"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestFailover(t *testing.T) {
	sdks := enabledSDKs(t)
	machine.take(t)
	c := startCluster(t, currentVersion(t))
	drivers := startDrivers(t, sdks, c)

	t.Run("leader kills", func(t *testing.T) {
		var repeats []func()
		for _, d := range drivers {
			e := newEnv(t, c, d)
			k := e.unresolved(hideOutcome, e.addOne())
			repeats = append(repeats, func() { e.repeat(e.addOne(), k).returns("1") })
		}
		l := startLoad(t, c, drivers, drivers...)
		for range slow.Size(2, 6) {
			leader := clustertest.WaitReady(t, c.Cluster)
			l.during(func() { c.kill(t, leader) })
			runAll(repeats)
			c.start(t, leader)
		}
		l.verify()
	})

	// Freeze every node once, so that the test covers both the leader and each client's current
	// endpoint.
	t.Run("frozen nodes", func(t *testing.T) {
		l := startLoad(t, c, drivers, drivers...)
		for _, n := range c.members {
			l.during(func() { require.NoError(t, n.Pause(t.Context())) })
			l.during(func() { require.NoError(t, n.Continue(t.Context())) })
			clustertest.WaitReady(t, c.Cluster)
		}
		l.verify()
	})
}

// impatientTimeout is for one worker of each driver. It is too short for most failovers.
const impatientTimeout = 300 * time.Millisecond

// load is a set of workers that all increment one counter and deliver the same sequence of
// messages. To save CPU time, they run at full speed only around a fault.
type load struct {
	t       *testing.T
	cluster *cluster
	name    string // name of both the counter and the consumer
	workers []*pacer
	stop    func()
	failed  atomic.Bool
	repeats atomic.Int64 // how many increments timed out, and were repeated
	watches []*call      // watches on the counter

	mu         sync.Mutex
	increments []int           // the values returned by the increments
	deliveries map[int][]*call // keyed by message number
}

// startLoad starts workers on the drivers, and starts a watch on the counter in each of the
// watchers that has watches.
func startLoad(t *testing.T, c *cluster, drivers []*driver, watchers ...*driver) *load {
	workersPerDriver := slow.Size(3, 6)
	l := &load{t: t, cluster: c, name: rand.Text(), deliveries: map[int][]*call{}}
	for _, d := range watchers {
		if d.basic {
			continue
		}
		l.watches = append(l.watches, connect(t, d, c).startWatch(object{"key": l.name, "heartbeat_ms": 250}))
	}
	var stopping atomic.Bool
	var workers sync.WaitGroup
	l.stop = func() {
		stopping.Store(true)
		l.hurry(0)
		workers.Wait()
	}
	t.Cleanup(l.stop)
	for _, d := range drivers {
		for i := range workersPerDriver {
			timeout := waitTimeout
			if i == 0 {
				timeout = impatientTimeout
			}
			// Each worker has its own client, so that some workers are likely to be connected to
			// whichever node fails.
			client, pace := connect(t, d, c), &pacer{wake: make(chan struct{}, 1)}
			l.workers = append(l.workers, pace)
			workers.Go(func() {
				for ; !stopping.Load(); pace.endRound() {
					if !assert.NoError(t, l.round(client, timeout)) {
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
func (l *load) round(c *client, timeout time.Duration) error {
	var text string
	if err := l.increment(c, timeout).decode(&text); err != nil {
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

// increment increments the counter. If that fails within a short timeout, it repeats the call with
// the error's idempotency key, as the manual advises.
func (l *load) increment(c *client, timeout time.Duration) *call {
	first := c.increment(l.name, object{"timeout_ms": timeout.Milliseconds()})
	response, err := first.wait()
	if err != nil || response.Error == nil || timeout != impatientTimeout {
		return first
	}
	l.repeats.Add(1)
	return c.increment(l.name, withKey(response.Error.IdempotencyKey))
}

// pacer counts a worker's rounds, and slows the worker down once it has reached its target.
type pacer struct {
	rounds, target atomic.Int64
	wake           chan struct{}
}

func (p *pacer) endRound() {
	if p.rounds.Add(1) >= p.target.Load() {
		select {
		case <-p.wake:
		case <-time.After(5 * time.Second):
		}
	}
}

// hurry makes every worker run its next rounds without a pause.
func (l *load) hurry(rounds int64) {
	for _, w := range l.workers {
		w.target.Store(w.rounds.Load() + rounds)
		select {
		case w.wake <- struct{}{}:
		default:
		}
	}
}

// during injects a fault while every worker has requests in flight, and waits until they recover.
func (l *load) during(fault func()) {
	l.t.Helper()
	l.hurry(math.MaxInt32)
	before := l.workers[0].rounds.Load()
	eventually(l.t, "the workers are busy", func() bool { return l.failed.Load() || l.workers[0].rounds.Load() > before })
	fault()
	l.awaitProgress()
}

// awaitProgress waits until every worker has finished a round that started after this call.
func (l *load) awaitProgress() {
	l.t.Helper()
	l.hurry(2)
	for _, w := range l.workers {
		eventually(l.t, "every worker makes progress", func() bool { return l.failed.Load() || w.rounds.Load() >= w.target.Load() })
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
	l.t.Logf("%d increments with %d repeats, and %d messages", len(l.increments), l.repeats.Load(), len(l.deliveries))
}
