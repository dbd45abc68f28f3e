package conformance

import (
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// event is something that happens on an ordinary bad day. It ends before run returns.
type event struct {
	name    string
	applies func(*mixedRun) bool // nil if it always does
	run     func(*mixedRun)
}

// mixedFaults affect a process or a connection.
var mixedFaults = []event{
	{"deploy", nil, deploy},
	{"worker-kill", nil, killWorker},
	{"worker-freeze", nil, freezeWorker},
	{"connection-cut", nil, disconnectBroker},
	{"broker-leader-kill", func(m *mixedRun) bool { return m.driver.KillLeader != nil }, killBrokerLeader},
	{"cluster-leader-kill", hasCluster, killClusterLeader},
	{"cluster-freeze", hasCluster, freezeCluster},
	{"database-failover", func(m *mixedRun) bool { _, ok := m.store.(Replicated); return ok }, failOverDatabase},
}

// mixedConditions affect the messages. A fault may happen while one of them lasts.
var mixedConditions = []event{
	{"failing-share", nil, failShare},
	{"outage", nil, outage},
	{"errors-after-effects", nil, failAfterEffects},
	{"pause", hasCluster, pauseConsumer},
	{"stop", hasCluster, stopMessage},
	{"hung-handler", func(m *mixedRun) bool { return m.timed }, hangHandler},
}

func hasCluster(m *mixedRun) bool { return m.cluster != nil }

func deploy(m *mixedRun) {
	for _, p := range m.running() {
		m.terminate(p)
		m.waitForCleanExit(p)
		m.startWorker()
	}
}

// Worker faults affect the oldest worker, because it is the active one if the broker has only one.
func killWorker(m *mixedRun) {
	m.kill(m.running()[0])
	m.startWorker()
}

func freezeWorker(m *mixedRun) {
	p := m.running()[0]
	m.signal(p, "STOP")
	m.pass(lease, lease+2*time.Second)
	m.signal(p, "CONT")
}

func disconnectBroker(m *mixedRun) {
	m.proxy.Cut()
	m.pass(0, m.driver.RedeliveryTimeout+2*time.Second)
	m.proxy.Restore()
}

func killBrokerLeader(m *mixedRun) {
	restart := m.driver.KillLeader(m.t, m.name)
	m.pass(time.Second, 5*time.Second)
	restart()
}

func killClusterLeader(m *mixedRun) {
	leader := clustertest.WaitReady(m.t, m.nodes)
	_, err := leader.Kill(m.ctx)
	require.NoError(m.t, err)
	m.pass(0, 3*time.Second)
	require.NoError(m.t, leader.Start(m.ctx))
}

func freezeCluster(m *mixedRun) {
	for _, node := range m.nodes.Nodes() {
		require.NoError(m.t, node.Pause(m.ctx))
	}
	m.pass(lease, lease+2*time.Second)
	for _, node := range m.nodes.Nodes() {
		require.NoError(m.t, node.Continue(m.ctx))
	}
}

// failOverDatabase usually starts with other trouble, as failovers do.
func failOverDatabase(m *mixedRun) {
	database := m.store.(Replicated)
	if m.random.IntN(4) > 0 {
		m.t.Log("the standby is lost")
		database.LoseStandby()
		m.pass(time.Second/2, 2*time.Second)
	}
	for range m.random.IntN(5) {
		m.t.Log("the primary restarts")
		require.NoError(m.t, database.RestartPrimary())
		m.pass(time.Second, 3*time.Second)
	}
	require.NoError(m.t, database.FailOver())
}

// failShare fails a third of a backlog until it is dead-lettered. No fault joins it: a worker that
// starts with nothing but young failures cannot tell them from an outage.
func failShare(m *mixedRun) {
	batch := m.compose(mixedBurst)
	bad := m.sample(batch, 3)
	m.ledger.poison = append(m.ledger.poison, bad...)
	m.downstream.set(only(fail, bad...))
	m.send(batch)
	m.settle()
	m.downstream.set(always(accept))
}

// outage lasts longer than the attempt limit allows.
func outage(m *mixedRun) {
	m.downstream.set(always(fail))
	m.send(m.compose(mixedBurst))
	m.perhapsStrike()
	m.pass(5*time.Second, 7*time.Second)
	m.downstream.set(always(accept))
}

// failAfterEffects lets some handlers fail after their call has taken effect. If that is an external
// side effect, even the attempt limit must not reject the message.
func failAfterEffects(m *mixedRun) {
	batch, failures := m.compose(mixedBurst), map[string]int{}
	for i, message := range m.sample(batch, 20) {
		if failures[message.id()] = 1; i == 0 && m.mode == external {
			failures[message.id()] = mixedMaxAttempts + 1
		}
	}
	m.downstream.set(func(id string) response { // downstream.mu guards failures
		if failures[id]--; failures[id] >= 0 {
			return timeOut
		}
		return accept
	})
	m.send(batch)
	m.perhapsStrike()
}

func pauseConsumer(m *mixedRun) {
	// A worker in another language may process messages sequentially, and then never reaches the
	// batch while an earlier message waits.
	if m.command != nil {
		m.waitForApplied(ids(m.ledger.healthy))
	}
	_, err := m.admin.Inbox().Pause(m.ctx, m.name)
	require.NoError(m.t, err)
	batch := m.compose(mixedBurst)
	m.hold(batch, batch, "inbox_full", func() error {
		_, err := m.admin.Inbox().Resume(m.ctx, m.name)
		return err
	})
}

func stopMessage(m *mixedRun) {
	batch := m.compose(mixedBurst)
	_, err := m.admin.Inbox().Stop(m.ctx, m.name, batch[0].key(), "")
	require.NoError(m.t, err)
	m.hold(batch, batch[:1], "in_progress", func() error {
		_, err := m.admin.Inbox().Unstop(m.ctx, m.name, batch[0].key())
		return err
	})
}

// hold sends a batch while an operator holds some of its messages, and then releases them. They
// must have no effect meanwhile, and a result that the cluster refused must not be committed later.
// refusal is the status with which it refuses them.
func (m *mixedRun) hold(batch, held []Message, refusal string, release func() error) {
	m.send(batch)
	m.perhapsStrike()
	m.waitFor("the cluster to refuse a message", func() bool { return len(m.reported(m.running(), held, refusal)) > 0 })
	m.pass(0, 2*time.Second)
	refused := m.reported(m.running(), held, refusal)
	applied, effects, calls := positions(m.applied()), m.downstream.effectCounts(), m.downstream.callCounts()
	for _, id := range ids(held) {
		require.True(m.t, applied.lacks(id) && effects[id] == 0, "%s took effect while it was held", id)
	}
	require.NoError(m.t, release())
	m.settle()
	later := m.downstream.callCounts()
	for id := range refused {
		require.Greater(m.t, later[id], calls[id], "%s was applied with a result from before its release", id)
	}
}

// hangHandler blocks a handler until a worker names its message in the log.
func hangHandler(m *mixedRun) {
	batch := m.compose(1)
	m.downstream.set(only(stall, batch...))
	m.send(batch)
	m.waitFor("a worker to log the hung handler", func() bool {
		return slices.ContainsFunc(m.running(), func(p *process) bool { return strings.Contains(p.log.String(), batch[0].key()) })
	})
	m.downstream.set(always(accept))
}

// sample returns about one in n messages.
func (m *mixedRun) sample(messages []Message, n int) []Message {
	return slices.DeleteFunc(slices.Clone(messages), func(Message) bool { return m.random.IntN(n) > 0 })
}
