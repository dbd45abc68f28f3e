package conformance

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The environment variables of a mixed run. See README.md.
const (
	seedVariable     = "KVONCE_MIXED_SEED"
	durationVariable = "KVONCE_MIXED_DURATION"
)

// A burst is several times what a worker may hold, and takes about a second to handle. A failing
// message stays for long enough that a third of a burst can fill a worker.
const (
	mixedWorkers     = 2
	mixedAccounts    = 60
	mixedBurst       = 4 * mixedAccounts
	mixedMaxPending  = 64
	mixedMaxAttempts = 8
	mixedLatency     = 30 * time.Millisecond
	trickleInterval  = 200 * time.Millisecond

	// maxSilence is how long work may stand still before a worker must have logged something.
	maxSilence = 70 * time.Second
)

// RunMixed sends steady traffic through two workers while ordinary events happen to them, the broker
// and the store, in an order that a seed chooses. After each event it checks the consumer rules from
// outside. It is a slow test.
func RunMixed(t *testing.T, driver Driver, subject Subject) {
	slow.Test(t)
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv(seedVariable), "1"), 10, 64)
	require.NoError(t, err, seedVariable)
	duration, err := time.ParseDuration(cmp.Or(os.Getenv(durationVariable), "0s"))
	require.NoError(t, err, durationVariable)
	store := subject.store(t)
	for end := time.Now().Add(duration); ; seed++ {
		passed := t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			s := newScenario(t, store, driver, "mixed", subject.mode())
			s.command = subject.Command
			m := &mixedRun{scenario: s, random: rand.New(rand.NewPCG(seed, 0)), lacks: subject.Lacks, timed: duration > 0}
			m.run()
		})
		if !passed || time.Now().After(end) {
			return
		}
	}
}

// mixedRun is one round, in which every event that applies happens once.
type mixedRun struct {
	*scenario
	random *rand.Rand
	lacks  []string
	timed  bool // whether the run has a duration, and so has time for long events
	sent   int
}

func (m *mixedRun) run() {
	m.config.Breaker, m.config.MaxAttempts, m.config.MaxPending = true, mixedMaxAttempts, mixedMaxPending
	m.downstream.latency = mixedLatency
	for range mixedWorkers {
		m.startWorker()
	}
	conditions, faults := m.deal(mixedConditions), m.deal(mixedFaults)
	for len(conditions)+len(faults) > 0 {
		if m.random.IntN(len(conditions)+len(faults)) < len(faults) {
			m.strike(faults[0])
			faults = faults[1:]
		} else {
			m.t.Log(conditions[0].name)
			conditions[0].run(m)
			conditions = conditions[1:]
		}
		m.settle()
	}
	m.requireBalance()
	m.t.Logf("%d messages applied and %d dead-lettered, by %d workers", len(m.ledger.healthy), len(m.ledger.poison), len(m.workers))
}

// deal returns the events that apply, in random order.
func (m *mixedRun) deal(events []event) []event {
	events = slices.DeleteFunc(slices.Clone(events), func(e event) bool {
		return slices.Contains(m.lacks, e.name) || (e.applies != nil && !e.applies(m))
	})
	m.random.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
	return events
}

// strike lets a fault happen under a backlog.
func (m *mixedRun) strike(fault event) {
	m.t.Log(fault.name)
	m.send(m.compose(mixedBurst))
	m.pass(0, 300*time.Millisecond)
	fault.run(m)
}

// perhapsStrike adds a fault to every second condition.
func (m *mixedRun) perhapsStrike() {
	if faults := m.deal(mixedFaults); m.random.IntN(2) == 0 {
		m.t.Log("meanwhile:")
		m.strike(faults[0])
	}
}

// compose returns the next n messages.
func (m *mixedRun) compose(n int) []Message {
	batch := make([]Message, n)
	for i := range batch {
		batch[i] = newMessage(fmt.Sprint("payment-", m.sent), fmt.Sprint("account-", m.sent%mixedAccounts))
		batch[i].Headers[OrderHeader] = batch[i].Group
		m.sent++
	}
	return batch
}

// send publishes messages, which the ledger expects to be applied unless it has them as poison.
func (m *mixedRun) send(batch []Message) {
	poison := positions(ids(m.ledger.poison))
	for _, message := range m.publish(batch) {
		if poison.lacks(message.id()) {
			m.ledger.healthy = append(m.ledger.healthy, message)
		}
	}
}

// pass keeps the traffic going for a random time.
func (m *mixedRun) pass(least, most time.Duration) {
	for end := time.Now().Add(least + time.Duration(m.random.Int64N(int64(most-least)))); time.Now().Before(end); {
		m.send(m.compose(2))
		time.Sleep(min(trickleInterval, time.Until(end)))
	}
}

// settle keeps the traffic going until the messages that were sent so far are finished. Meanwhile
// the ledger must balance, no message may be acknowledged early, and no stall may be silent.
func (m *mixedRun) settle() {
	due := positions(ids(slices.Concat(m.ledger.healthy, m.ledger.poison)))
	activity, lastActivity := 0, time.Now()
	m.waitFor("the messages to be applied or dead-lettered", func() bool {
		acknowledged := m.reported(m.workers, m.ledger.healthy, eventAcknowledging)
		found := m.audit()
		missing := found[lost]
		delete(found, lost)
		require.Empty(m.t, found)
		require.Empty(m.t, slices.DeleteFunc(slices.Clone(missing), acknowledged.lacks), "acknowledged, but not applied")

		if now := len(m.ledger.applied) + len(m.ledger.deadLetters) + m.logLines(); now != activity {
			activity, lastActivity = now, time.Now()
		}
		require.Less(m.t, time.Since(lastActivity), maxSilence, "work has stopped, and no worker says why")
		overdue := len(slices.DeleteFunc(slices.Clone(missing), due.lacks))
		// Without a limit, a worker with one handler falls further behind at each event on a slow machine.
		if len(missing)-overdue < mixedAccounts {
			m.send(m.compose(2))
		}
		return overdue == 0
	})
}

// reported returns the IDs of the messages for which one of the workers has reported the event.
func (m *mixedRun) reported(workers []*process, messages []Message, event string) index {
	return positions(ids(slices.DeleteFunc(slices.Clone(messages), func(message Message) bool {
		return !slices.ContainsFunc(workers, func(p *process) bool { return p.mostFor(event, message) > 0 })
	})))
}

func (m *mixedRun) logLines() (n int) {
	for _, p := range m.running() {
		n += strings.Count(p.log.String(), "\n")
	}
	return n
}
