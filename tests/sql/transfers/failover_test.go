package transfers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

// In each language, an outbox relay feeds a SQL inbox through three brokers. Both must resume while a
// broker is still down, without a restart. The flag -artifacts keeps their logs.
func TestFailoverOfKafka(t *testing.T) {
	const coordinator, leader = 0, 1
	f := newFailover(t, inGo, inPython("python"), inTypeScript("kafkajs", "kafka"),
		inTypeScript("confluent", "confluent-kafka"), inSpring)
	cluster := kafkadriver.NewApache(t, 3)
	for _, topic := range f.queues() {
		cluster.CreateTopic(t, topic, 3, nil)
		cluster.CreateTopic(t, topic+kafkadriver.DeadSuffix, 1, nil)
	}
	// A worker can fetch without its coordinator for a while, so only a commit shows that it has one.
	f.awaitResumed = func(p *pipeline) error {
		if err := p.awaitProgress(); err != nil {
			return err
		}
		return awaitCommit(t.Context(), cluster.Admin, p)
	}
	f.start("kafka", cluster.Seeds())
	arrange := func() {
		cluster.Coordinate(t, coordinator)
		cluster.Lead(t, leader, f.queues()...)
		f.awaitAll("after moving the leaders", f.awaitResumed)
	}
	f.run(arrange, []fault{
		{name: "kill-leader", inject: func() func() { return cluster.Stop(t, leader, os.Kill) }},
		{name: "freeze-leader", inject: func() func() { return cluster.Freeze(t, leader) }},
		{name: "kill-coordinator", inject: func() func() { return cluster.Stop(t, coordinator, os.Kill) }},
		{name: "freeze-coordinator", inject: func() func() { return cluster.Freeze(t, coordinator) }},
		f.rollingRestart(func(node int) func() { return cluster.Stop(t, node, syscall.SIGTERM) }),
	})
}

// awaitCommit waits until the group's committed offsets advance.
func awaitCommit(ctx context.Context, admin *kafkadriver.Admin, p *pipeline) error {
	first := -1
	return p.await(func() error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second) // The request may go to a frozen broker.
		defer cancel()
		sum, err := admin.SumOfCommits(ctx, p.name)
		if err != nil {
			return err
		}
		if first < 0 {
			first = sum
		}
		if sum <= first {
			return errors.New("the worker has not committed an offset")
		}
		return nil
	})
}

// Before each of RabbitMQ's faults, one node has all clients, and another leads their queues.
const clientNode, queueLeader = 0, 1

// This is like TestFailoverOfKafka, with quorum queues.
func TestFailoverOfRabbitMQ(t *testing.T) {
	f := newFailover(t, inGo, inPython("python"), inTypeScript("typescript", "rabbitmq"), inSpring, inPython(celery))
	cluster, arrange := f.startOnRabbitMQ()
	f.run(arrange, []fault{
		{name: "kill-leader", inject: func() func() { return cluster.Kill(queueLeader) }},
		{name: "freeze-leader", inject: func() func() { return cluster.Freeze(queueLeader) }},
		{name: "kill-client-node", inject: func() func() { return cluster.Kill(clientNode) }},
		{name: "freeze-client-node", inject: func() func() { return cluster.Freeze(clientNode) }},
		{name: "cut-off-client-node", inject: func() func() { return cluster.CutOff(clientNode) },
			unnoticedBy: []string{inSpring.name, celery}},
		f.rollingRestart(cluster.Stop),
	})
}

// Spring and Celery own their connections, and leave a cut-off node only if it closes them. RabbitMQ
// ignores the setting for that unless its metadata store is Mnesia.
func TestFailoverOfPausingRabbitMQ(t *testing.T) {
	f := newFailover(t, inSpring, inPython(celery))
	cluster, arrange := f.startOnRabbitMQ("{cluster_partition_handling, pause_minority}",
		"{forced_feature_flags_on_init, {rel, [], [khepri_db]}}")
	f.run(arrange, []fault{{name: "cut-off-client-node", inject: func() func() { return cluster.CutOff(clientNode) }}})
}

func (f *failover) startOnRabbitMQ(settings ...string) (_ brokerserver.RabbitMQCluster, arrange func()) {
	cluster := brokerserver.StartRabbitMQCluster(f.t, settings...)
	for _, queue := range f.queues() {
		if queue != celery {
			rabbitdriver.InOrder(conformance.Driver{Addr: cluster[queueLeader].Addr}).NewQueue(f.t, queue)
		}
	}
	var urls []string
	for _, addr := range cluster.Addrs() {
		urls = append(urls, brokerserver.RabbitMQURL(addr, "admin")+"%2F")
	}
	f.start("rabbitmq", urls)
	return cluster, func() {
		admitAll := cluster.AdmitOnly(clientNode)
		defer admitAll()
		for _, p := range f.pipelines {
			cluster[queueLeader].Lead(p.name)
		}
		f.settle("after moving the clients and leaders")
	}
}

// rollingRestart stops the three nodes gracefully, one at a time.
func (f *failover) rollingRestart(stop func(node int) (restart func())) fault {
	return fault{name: "rolling-restart", inject: func() func() {
		for node := range 2 {
			restart := stop(node)
			f.awaitAll(fmt.Sprint("during the restart of node ", node), f.awaitResumed)
			restart()
		}
		return stop(2)
	}}
}
