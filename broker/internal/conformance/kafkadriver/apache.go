package kafkadriver

import (
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// Apache is a running cluster of Apache Kafka, in which every broker is also a controller. The
// tests that use it must stop brokers one after another.
type Apache struct {
	*Admin
	t       testing.TB // owns the processes, which may be restarted by a subtest
	servers []*server  // by node ID
	kills   int
}

// StartApache runs one or three real brokers until the test ends. It is a slow test, and is skipped
// unless brokerserver.Variable is set.
func StartApache(t *testing.T, brokers int, features ...Feature) conformance.Driver {
	return NewApache(t, brokers).Driver(features...)
}

// NewApache is like [StartApache], for tests that need several drivers or their own topics.
func NewApache(t testing.TB, brokers int) *Apache {
	a := &Apache{t: t, servers: newServers(t, brokers)}
	var seeds []string
	for _, s := range a.servers {
		s.start(t)
		seeds = append(seeds, freeport.Address(s.port(plainListener)))
	}
	a.Admin = NewAdmin(t, seeds...)
	for _, s := range a.servers {
		s.waitForListener(t)
	}
	a.waitForReplicas(t)
	a.coordinator(t, "any") // creates the topic for offsets
	return a
}

// Driver returns a driver whose workers use the features.
func (a *Apache) Driver(features ...Feature) conformance.Driver {
	listener := plainListener
	if slices.Contains(features, SASL) {
		listener = saslListener
	}
	var ports []int
	for _, s := range a.servers {
		ports = append(ports, s.port(listener))
	}
	driver := newDriver(a.Admin)
	driver.Addr, driver.Costly = freeport.Address(ports[0]), true
	if len(ports) > 1 {
		driver.Addr, features = startRouter(a.t, ports), append(features, routed)
		driver.KillLeader, driver.RollingRestart = a.KillLeader, a.rollingRestart
	}
	for _, feature := range features {
		driver.Name += string(feature)
	}
	return driver
}

// SpreadDriver returns a driver for workers that handle one record of a partition at a time. Its
// topics have a partition for each handler, and consecutive groups never share one.
func (a *Apache) SpreadDriver() conformance.Driver {
	driver := a.Driver()
	driver.NewQueue = func(t *testing.T, name string) conformance.Queue {
		partitioner := kgo.RecordPartitioner(kgo.BasicConsistentPartitioner(evenPartitioner))
		compression := kgo.ProducerBatchCompression(kgo.GzipCompression()) // KafkaJS has no codec for Snappy.
		return newQueue(t, a.Admin, name, conformance.Concurrency, partitioner, compression)
	}
	return driver
}

// KillLeader implements Driver.KillLeader. It alternates between the leader of the topic's first
// partition and the coordinator of the group with the topic's name.
func (a *Apache) KillLeader(t *testing.T, topic string) (restart func()) {
	find := a.leader
	if a.kills++; a.kills%2 == 0 {
		find = a.coordinator
	}
	return a.Stop(t, int(find(t, topic)), os.Kill)
}

// Stop ends a broker's process with a signal. restart waits until the broker has caught up.
func (a *Apache) Stop(t *testing.T, id int, signal os.Signal) (restart func()) {
	a.servers[id].stop(signal)
	return func() { a.restart(t, a.servers[id]) }
}

// Freeze suspends a broker's process. thaw waits until the broker has caught up.
func (a *Apache) Freeze(t *testing.T, id int) (thaw func()) {
	resume := brokerserver.Freeze(t, a.servers[id].cmd.Process)
	return func() {
		resume()
		a.waitForReplicas(t)
	}
}

func (a *Apache) rollingRestart(t *testing.T, whileDown func()) {
	for id := range a.servers {
		restart := a.Stop(t, id, syscall.SIGTERM)
		whileDown()
		restart()
	}
}

func (a *Apache) restart(t *testing.T, s *server) {
	s.start(t)
	s.waitForListener(t)
	a.waitForReplicas(t)
}
