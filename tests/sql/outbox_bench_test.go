package integration

import (
	"bytes"
	"context"
	"flag"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/broker/kvkafka"
	"github.com/kvonce/kvonce/broker/kvrabbitmq"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var (
	backlog    = flag.Int("backlog", 1_000_000, "events in the backlog of BenchmarkRelay")
	brokerName = flag.String("broker", "none", "the destination of BenchmarkRelay: none, kafka or rabbitmq")
	eventBody  = bytes.Repeat([]byte("x"), 200)
)

// BenchmarkRelay compares a relay with the handlers that add its events, in turns. It then measures
// an idle relay's latency, and the heap while a backlog drains. Every commit calls fsync. Use -benchtime 1x.
func BenchmarkRelay(b *testing.B) {
	publish := startDestination(b)
	onDurableServers(b, func(b *testing.B, dialect sqlinbox.Dialect, server func() (*sqlserver.Server, error)) {
		w := newWorkload(b, dialect, server)
		r := relayBenchmark{bank: &bank{database: w.database}, publish: publish}
		r.outbox = r.openOutbox()
		w.outbox = r.outbox
		var added, drained, ratios []float64
		for range *rounds {
			add := w.measure(w.run)
			drain, _ := r.timeDrain(*perRound)
			added, drained, ratios = append(added, add), append(drained, drain), append(ratios, drain/add)
		}
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(median(added), "added/s")
		b.ReportMetric(median(drained), "drained/s")
		b.ReportMetric(median(ratios), "drained/added")
		b.ReportMetric(r.latency(), "idle-ms")

		r.fillOutbox(healthyEvents(*backlog / 100))
		_, smallHeap := r.timeDrain(*backlog / 100)
		r.fillOutbox(healthyEvents(*backlog))
		rate, heap := r.timeDrain(*backlog)
		b.ReportMetric(rate/median(added), "backlog/added")
		b.ReportMetric(heap/smallHeap, "heap/heap-at-1%")
	})
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

func startDestination(b *testing.B) sqloutbox.Publisher {
	switch *brokerName {
	case "kafka":
		cluster := kafkadriver.NewApache(b, 1)
		cluster.CreateTopic(b, "payments", 6, nil)
		kafka, err := kgo.NewClient(kgo.SeedBrokers(cluster.Seeds()...))
		require.NoError(b, err)
		b.Cleanup(kafka.Close)
		publish, err := kvkafka.NewPublisher(kafka)
		require.NoError(b, err)
		return publish
	case "rabbitmq":
		addr := brokerserver.StartRabbitMQ(b).Addr
		conn, err := amqp.Dial(brokerserver.RabbitMQURL(addr, "admin"))
		require.NoError(b, err)
		defer conn.Close()
		channel, err := conn.Channel()
		require.NoError(b, err)
		_, err = channel.QueueDeclare("payments", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
		require.NoError(b, err)
		publisher := kvrabbitmq.NewPublisher(rabbitdriver.Dial(addr), "")
		b.Cleanup(publisher.Close)
		return publisher.Publish
	}
	require.Equal(b, "none", *brokerName, "-broker")
	return func(context.Context, sqloutbox.Event) error { return nil }
}

type relayBenchmark struct {
	*bank
	outbox  *sqloutbox.Outbox
	publish sqloutbox.Publisher
}

// timeDrain returns events per second, and the largest of five samples of the live heap.
func (r relayBenchmark) timeDrain(events int) (rate, heap float64) {
	var published atomic.Int64
	start := time.Now()
	defer r.relay(r.outbox, func(ctx context.Context, e sqloutbox.Event) error {
		defer published.Add(1)
		return r.publish(ctx, e)
	})()
	for i := 1; i <= 5; i++ {
		r.await("the relay", func() bool { return int(published.Load()) >= i*events/5 })
		var memory runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&memory)
		heap = max(heap, float64(memory.HeapAlloc))
	}
	r.awaitStatus(r.outbox, 0, 0)
	return float64(events) / time.Since(start).Seconds(), heap
}

// latency returns the median milliseconds from the start of a transaction to its event's confirmation.
func (r relayBenchmark) latency() float64 {
	var last atomic.Value
	defer r.relay(r.outbox, func(ctx context.Context, e sqloutbox.Event) error {
		defer last.Store(e.Key)
		return r.publish(ctx, e)
	})()
	var samples []float64
	for _, key := range numbered("probe-%d", 6**rounds) {
		time.Sleep(rand.N(200 * time.Millisecond))
		start := time.Now()
		r.add(r.outbox, key)
		r.await("the event", func() bool { return last.Load() == key })
		samples = append(samples, time.Since(start).Seconds()*1000)
	}
	return median(samples)
}
