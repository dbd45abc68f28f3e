package brokerserver

import (
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// RabbitMQCluster is three running nodes. A quorum queue has a member on each.
type RabbitMQCluster []*RabbitMQ

// allRabbits lists the nodes of a cluster in Erlang.
var allRabbits = fmt.Sprintf("[%s, %s, %s]", rabbitName(0), rabbitName(1), rabbitName(2))

// StartRabbitMQCluster runs a cluster until the test ends, with the net_ticktime that the manual
// recommends. A setting is an Erlang term, such as "{heartbeat, 10}".
func StartRabbitMQCluster(t testing.TB, settings ...string) (cluster RabbitMQCluster) {
	t.Helper()
	epmdPort, cookie := startPortMapper(t), rand.Text()
	settings = append([]string{"{cluster_nodes, {" + allRabbits + ", disc}}"}, settings...)
	for number := range 3 {
		node := newRabbitMQ(t, epmdPort, number, settings)
		node.installation.file(t, ".erlang.cookie", cookie)
		node.installation.env = append(node.installation.env, "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-kernel net_ticktime 20")
		node.launch()
		cluster = append(cluster, node)
	}
	cluster.AwaitNodes()
	return cluster
}

// Addrs returns the nodes' AMQP addresses.
func (c RabbitMQCluster) Addrs() (addrs []string) {
	for _, node := range c {
		addrs = append(addrs, node.Addr)
	}
	return addrs
}

// AwaitNodes waits until every node accepts clients, and sees the others running.
func (c RabbitMQCluster) AwaitNodes() {
	for _, node := range c {
		node.process.await(node.t, node.Addr)
		node.await("length(rabbit_nodes:list_running()) == %d", len(c))
	}
}

// Stop shuts a node down gracefully. As with the other faults, the returned function waits until the
// node has rejoined.
func (c RabbitMQCluster) Stop(number int) (restart func()) {
	c[number].Stop()
	return c.rejoinAfter(c[number].Start)
}

// Kill stops a node with SIGKILL.
func (c RabbitMQCluster) Kill(number int) (restart func()) {
	c[number].Kill()
	return c.rejoinAfter(c[number].Start)
}

// Freeze suspends a node.
func (c RabbitMQCluster) Freeze(number int) (thaw func()) { return c.rejoinAfter(c[number].Freeze()) }

func (c RabbitMQCluster) rejoinAfter(repair func()) func() {
	return func() {
		repair()
		c.AwaitNodes()
	}
}

// CutOff separates a node from the others, while clients can still reach it.
func (c RabbitMQCluster) CutOff(number int) (heal func()) {
	const forPeers = "[%s || Peer <- %s -- [node()]]"
	c[number].Eval(forPeers, "{erlang:set_cookie(Peer, wrong), erlang:disconnect_node(Peer)}", allRabbits)
	return c.rejoinAfter(func() {
		c[number].Eval(forPeers, "{erlang:set_cookie(Peer, erlang:get_cookie()), net_adm:ping(Peer)}", allRabbits)
	})
}

// AdmitOnly makes the other nodes close their clients' connections and reject new ones.
func (c RabbitMQCluster) AdmitOnly(number int) (admitAll func()) {
	onOthers := func(function string) {
		c[number].Eval("[erpc:call(Peer, rabbit_maintenance, %s, []) || Peer <- %s -- [node()]]", function, allRabbits)
	}
	onOthers("suspend_all_client_listeners")
	onOthers("close_all_client_connections")
	return func() { onOthers("resume_all_client_listeners") }
}

// Lead makes the node the leader of a quorum queue.
func (r *RabbitMQ) Lead(queue string) {
	r.await(`Member = {'%%2F_%s', node()},
		ra:transfer_leadership(Member, Member) == already_leader`, queue)
}

// await evaluates Erlang expressions until their value is true.
func (r *RabbitMQ) await(format string, args ...any) {
	for deadline := time.Now().Add(startTimeout); r.Eval(format, args...) != "true"; time.Sleep(200 * time.Millisecond) {
		require.True(r.t, time.Now().Before(deadline), "%s timed out waiting for %s", r.name, fmt.Sprintf(format, args...))
	}
}
