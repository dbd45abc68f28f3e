package consume_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Under random failures, rebalances and restarts, every message is eventually acknowledged, but
// only after it has been applied or dead-lettered. No message overtakes an earlier message with the
// same order key. The seed determines the workload and the limits; goroutine scheduling adds
// further interleavings.
func TestRunUnderRandomFaults(t *testing.T) {
	t.Parallel()
	for seed := range uint64(slow.Cases(t, 50)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				m := newRunModel(t, f.Broker, seed)
				f.Fault = m.brokerCall
				options := []RunOption{WithConcurrency(m.concurrency), WithMaxPending(1 + m.intN(40)),
					WithMaxPendingBytes(1 + m.intN(2000)), WithDrainTimeout(m.duration())}
				f.start(m.attempt, options...)
				for round := 0; !f.Empty(); round++ {
					require.Less(t, round, 10_000, "Run makes no progress")
					time.Sleep(10 * m.duration())
					if m.intN(3) > 0 {
						f.Rebalance()
						continue
					}
					require.NoError(t, f.stop())
					f.start(m.attempt, options...)
				}
			})
		})
	}
}

// runModel injects faults, and checks the safety properties at every attempt and broker call.
type runModel struct {
	t           *testing.T
	source      *sourcetest.Broker
	concurrency int
	orderKey    map[string]string // by message key
	predecessor map[string]string // by message key

	mu      sync.Mutex
	random  *rand.Rand
	applied map[string]bool
	running []string // the order keys of the attempts in progress
}

func newRunModel(t *testing.T, source *sourcetest.Broker, seed uint64) *runModel {
	m := &runModel{t: t, source: source, random: rand.New(rand.NewPCG(seed, 0)),
		orderKey: map[string]string{}, predecessor: map[string]string{}, applied: map[string]bool{}}
	m.concurrency = 1 + m.intN(8)
	newest := map[string]string{}
	for i := range 60 {
		prefix := fmt.Sprint(i, "-")
		key := prefix + "0"
		e := Envelope{Message: Message{Body: make([]byte, m.intN(100))}, HeartbeatInterval: m.duration()}
		if m.intN(4) > 0 {
			e.OrderKey = fmt.Sprint(m.intN(5))
			m.orderKey[key], m.predecessor[key] = e.OrderKey, newest[e.OrderKey]
			newest[e.OrderKey] = key
		}
		e.Message.Entity = []string{"", "", "0", "1"}[m.intN(4)]
		if m.intN(20) == 0 {
			e.Invalid = errInjected
		}
		source.Publish(prefix, 1, e)
	}
	return m
}

func (m *runModel) intN(n int) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.random.IntN(n)
}

// duration returns a random duration in whole seconds, so that events often coincide and race.
func (m *runModel) duration() time.Duration { return time.Duration(m.intN(4)) * time.Second }

func (m *runModel) stored(key string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.applied[key] || slices.Contains(m.source.Keys("dead"), key)
}

func (m *runModel) checkOrder(key string) {
	if previous := m.predecessor[key]; previous != "" {
		assert.True(m.t, m.stored(previous), "%s overtook %s", key, previous)
	}
}

func (m *runModel) brokerCall(ctx context.Context, call, key string) error {
	switch call {
	case "open", "receive":
		return nil
	case "ack":
		assert.True(m.t, m.stored(key), "%s was lost", key)
	case "dead":
		m.checkOrder(key)
	}
	if m.intN(5) == 0 {
		return errInjected
	}
	return sourcetest.Work(ctx, m.duration()/4)
}

func (m *runModel) attempt(ctx context.Context, key string, n int) Attempt {
	m.checkOrder(key)
	m.enter(key)
	results := []Attempt{attemptSucceeded, attemptSucceeded, attemptSucceeded, attemptFailed,
		{Action: ActionWait, Delay: m.duration(), Err: ErrUnavailable},
		{Action: ActionDeadLetter, Err: ErrDead},
		{Action: ActionUncertain, Err: ErrUncertain}}
	d := attemptsTake(m.duration(), results[m.intN(len(results))])(ctx, key, n)
	m.leave(key, d.Action == ActionAck)
	return d
}

func (m *runModel) enter(key string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.orderKey[key] != "" {
		assert.NotContains(m.t, m.running, m.orderKey[key], "concurrent attempts for one order key")
	}
	m.running = append(m.running, m.orderKey[key])
	assert.LessOrEqual(m.t, len(m.running), m.concurrency)
}

func (m *runModel) leave(key string, applied bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	i := slices.Index(m.running, m.orderKey[key])
	m.running = slices.Delete(m.running, i, i+1)
	m.applied[key] = m.applied[key] || applied
}
