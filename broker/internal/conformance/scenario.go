package conformance

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	minPollDelay = 10 * time.Millisecond
	maxPollDelay = 250 * time.Millisecond

	// maxDrainRounds limits the rounds of the drain method. Another round is needed whenever
	// stopping the workers returns messages to the queue.
	maxDrainRounds = 4
)

// scenario is one case's queue, consumer, workers and ledger. Only the case's goroutine uses it.
type scenario struct {
	*cluster   // nil if the store is not a cluster
	store      Store
	t          *testing.T
	ctx        context.Context
	driver     Driver
	mode       mode
	name       string // shared by the queue, the consumer and the user
	queue      Queue
	proxy      *Proxy
	downstream *downstream
	config     workerConfig // used for the next worker that is started
	command    []string     // starts a worker; nil for the test binary
	workers    []*process
	ledger     ledger
	seen       progress // as last read, so that a wait needs no server that its case has stopped
}

// progress changes while a case advances. Retries of the same messages do not change it.
type progress struct{ handled, applied, backlog int }

func newScenario(t *testing.T, store Store, driver Driver, name string, m mode) *scenario {
	caseTimeout := 6 * size.waitTimeout
	ctx, cancel := context.WithTimeout(t.Context(), caseTimeout)
	t.Cleanup(cancel)
	// The random suffix is needed because the broker may outlive one run of the suite.
	name += "-" + strings.ToLower(rand.Text()[:8])
	c, _ := store.(*cluster)
	s := &scenario{
		cluster: c, store: store, t: t, ctx: ctx, driver: driver, mode: m, name: name,
		queue: driver.NewQueue(t, name), proxy: NewProxy(t, driver.Addr), downstream: newDownstream(),
		ledger: ledger{consumer: name, ordered: driver.Ordered, external: m == external},
	}
	server := httptest.NewServer(s.downstream)
	t.Cleanup(server.Close)
	settings, err := store.NewConsumer(ctx, name)
	require.NoError(t, err)
	s.config = workerConfig{
		Endpoint: Endpoint{Broker: driver.Name, Addr: s.proxy.Addr(), Queue: name}, Settings: settings,
		Downstream: server.URL, External: m == external, Lease: lease, DrainTimeout: caseTimeout,
		Concurrency: concurrency, MaxAttempts: MaxAttempts,
	}
	if c != nil {
		s.config.HTTPEndpoints = c.httpEndpoints()
	}
	return s
}

func newMessage(key, group string) Message {
	return Message{
		Group:   group,
		Headers: map[string]string{KeyHeader: key, "trace-id": "trace of " + group},
		Body:    fmt.Appendf(nil, " {\"payment\": %q, \"note\": \"<café> & 支払い\"}\n", key),
	}
}

// newBatch returns perGroup messages for each of several new groups, interleaved. The ledger
// expects them to be applied.
func (s *scenario) newBatch(groups, perGroup int) []Message {
	first := len(s.ledger.healthy)
	batch := make([]Message, groups*perGroup)
	for i := range batch {
		batch[i] = newMessage(fmt.Sprint("payment-", first+i), fmt.Sprint("account-", first+i%groups))
	}
	s.ledger.healthy = append(s.ledger.healthy, batch...)
	return batch
}

func (s *scenario) publish(messages []Message) []Message {
	require.NoError(s.t, s.queue.Publish(s.ctx, messages))
	return messages
}

// publishPoison publishes messages that the ledger expects in the dead-letter queue.
func (s *scenario) publishPoison(messages ...Message) {
	s.ledger.poison = append(s.ledger.poison, s.publish(messages)...)
}

// publishAndHold publishes more messages than a worker can handle at once, and waits until several
// handlers are blocked in the downstream service. It returns the IDs of their messages.
func (s *scenario) publishAndHold() []string {
	batch := s.newBatch(concurrency+2, 3)
	s.downstream.set(only(hold, batch...))
	s.publish(batch)
	return s.waitForHeld(concurrency / 2)
}

// watchProgress returns a function that fails the case if it has made no progress for
// size.waitTimeout, or has reached its overall limit.
func (s *scenario) watchProgress(what string) (check func()) {
	last, since := s.seen, time.Now()
	return func() {
		s.t.Helper()
		require.NoError(s.t, s.ctx.Err(), "the case ran out of time in the wait for %s: %+v", what, s.seen)
		if s.seen.handled = len(s.downstream.callCounts()); s.seen != last {
			last, since = s.seen, time.Now()
		} else if time.Since(since) > size.waitTimeout {
			s.t.Fatalf("no progress for %v in the wait for %s; backlog: %d; ledger: %v",
				size.waitTimeout, what, s.backlog(), s.audit())
		}
	}
}

// waitFor polls a condition. It fails immediately if a worker has exited on its own.
func (s *scenario) waitFor(what string, condition func() bool) {
	s.t.Helper()
	checkProgress := s.watchProgress(what)
	for delay := minPollDelay; !condition(); delay = min(2*delay, maxPollDelay) {
		for _, p := range s.running() {
			require.False(s.t, p.exited.Load() && !p.expectsExit(), "a worker exited during the wait for %s", what)
		}
		checkProgress()
		time.Sleep(delay)
	}
}

// waitForSignal returns as soon as the channel is closed.
func (s *scenario) waitForSignal(what string, signal <-chan struct{}) {
	s.t.Helper()
	for checkProgress := s.watchProgress(what); ; checkProgress() {
		select {
		case <-signal:
			return
		case <-time.After(maxPollDelay):
		}
	}
}

func (s *scenario) waitForHeld(n int) (held []string) {
	s.t.Helper()
	s.waitFor("running handlers", func() bool {
		held = s.downstream.held()
		return len(held) >= n
	})
	return held
}

func (s *scenario) waitForApplied(want []string) {
	s.t.Helper()
	s.waitFor("messages to be applied", func() bool {
		applied := positions(s.applied())
		return !slices.ContainsFunc(want, applied.lacks)
	})
}

// waitForSteady waits until a counter has not changed for a whole period. A stalled machine can
// cause a legitimate redelivery, so a change restarts the period instead of failing the test.
func (s *scenario) waitForSteady(what string, period time.Duration, counter func() int) {
	s.t.Helper()
	last, since := counter(), time.Now()
	s.waitFor(fmt.Sprint(period, " without ", what), func() bool {
		if now := counter(); now != last {
			last, since = now, time.Now()
		}
		return time.Since(since) > period
	})
}

func (s *scenario) applied() []string {
	applied, err := s.store.Applied(s.ctx, s.name)
	require.NoError(s.t, err)
	s.seen.applied = len(applied)
	return applied
}

func (s *scenario) backlog() int {
	n, err := s.queue.Backlog(s.ctx)
	require.NoError(s.t, err)
	s.seen.backlog = n
	return n
}

// audit updates the ledger from the broker, the cluster and the downstream service, and checks it.
func (s *scenario) audit() findings {
	letters, err := s.queue.TakeDeadLetters(s.ctx)
	require.NoError(s.t, err)
	s.ledger.deadLetters = append(s.ledger.deadLetters, letters...)
	s.ledger.applied = s.applied()
	s.ledger.effects = s.downstream.effectCounts()
	s.ledger.uncertain, err = s.store.Uncertain(s.ctx, s.name)
	require.NoError(s.t, err)
	return s.ledger.audit()
}

// drain waits until the queue is empty and then stops the workers. Some brokers include a
// prefetched message in the backlog only after its worker has disconnected. In that case, a new
// worker consumes the remaining messages.
func (s *scenario) drain() {
	for round := 1; ; round++ {
		s.waitFor("an empty queue", func() bool {
			return !slices.ContainsFunc(s.running(), (*process).holdsMessages) && s.backlog() == 0
		})
		for _, p := range s.running() {
			s.terminate(p)
			s.waitForCleanExit(p)
		}
		if s.backlog() == 0 {
			return
		}
		require.Less(s.t, round, maxDrainRounds, "messages keep returning to the queue")
		s.startWorker()
	}
}

// requireBalance lets the workers finish, stops them, and requires a balanced ledger.
func (s *scenario) requireBalance() {
	s.waitFor("every message to be applied or dead-lettered", func() bool {
		found := s.audit()
		pending := len(found[lost])
		delete(found, lost) // Missing messages are the only violation that can disappear with more waiting.
		require.Empty(s.t, found)
		return pending == 0
	})
	s.drain()
	require.Empty(s.t, s.audit())
}
