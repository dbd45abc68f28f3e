package brokers

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var (
	rounds   = flag.Int("rounds", 5, "the pairs of runs that BenchmarkSDKs compares")
	messages = flag.Int("messages", 2000, "the messages in each of those runs")
	backlog  = flag.Int("backlog", 200_000, "the large backlog; the small one is a tenth of it")
	consumed = flag.Int("consumed", 6000, "the messages to apply under each backlog; 0 applies all of them")
)

const (
	benchmarkPrefetch   = 50
	benchmarkPartitions = 8
	benchmarkRunTimeout = 20 * time.Minute
)

// BenchmarkSDKs compares each consumer with a hand-written loop around the same inbox, and reports
// its peak memory under two backlogs. Both have one handler. Run it with -benchtime 1x.
func BenchmarkSDKs(b *testing.B) {
	commands := sdkCommands(b, "benchmark")
	postgres, err := sqlserver.StartPostgres("fsync=on")
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, postgres.Close()) })
	database := newStore(b, postgres.PostgresDSN(), "benchmark")
	brokers := map[string]func(*testing.B) (string, fillQueue){"kafka": startKafka, "rabbitmq": startRabbit}
	for broker, start := range brokers {
		b.Run(broker, func(b *testing.B) {
			addr, fill := start(b)
			languages := []string{"python", "typescript"}
			if broker == "kafka" && hasConfluent() {
				languages = append(languages, "confluent")
			}
			for _, language := range languages {
				b.Run(language, func(b *testing.B) {
					c := comparison{b, commands[language], database, broker, addr, fill}
					c.reportSpeed()
					c.reportMemory()
					b.ReportMetric(0, "ns/op")
				})
			}
		})
	}
}

// fillQueue returns the name of a topic or queue that holds n messages for a new consumer.
type fillQueue func(b *testing.B, n int) string

type comparison struct {
	b            *testing.B
	command      []string
	database     store
	broker, addr string
	fill         fillQueue
}

// reportSpeed alternates the order within the pairs, so that a trend of the machine favors neither.
func (c comparison) reportSpeed() {
	var loops, consumers, ratios []float64
	for round := range *rounds {
		rates := map[bool]float64{}
		for _, handWritten := range []bool{round%2 == 0, round%2 != 0} {
			rates[handWritten], _ = c.run(handWritten, *messages, *messages)
		}
		loops, consumers = append(loops, rates[true]), append(consumers, rates[false])
		ratios = append(ratios, rates[false]/rates[true])
	}
	c.b.Logf("ratios by round: %.2f", ratios)
	for unit, values := range map[string][]float64{"loop-msg/s": loops, "consumer-msg/s": consumers, "ratio": ratios} {
		c.b.ReportMetric(slices.Sorted(slices.Values(values))[len(values)/2], unit)
	}
}

func (c comparison) reportMemory() {
	for _, size := range []int{*backlog / 10, *backlog} {
		count := size
		if *consumed > 0 {
			count = min(size, *consumed)
		}
		_, peakKiB := c.run(false, size, count)
		c.b.ReportMetric(peakKiB/1024, fmt.Sprint("MiB-at-", size))
	}
}

// run applies the first messages of a backlog in a new process.
func (c comparison) run(handWritten bool, backlog, count int) (rate, peakKiB float64) {
	consumer := fmt.Sprint("consumer-", time.Now().UnixNano())
	config, err := json.Marshal(map[string]any{
		"Broker": c.broker, "Addr": c.addr, "Queue": c.fill(c.b, backlog), "Prefetch": benchmarkPrefetch,
		"Database": c.database.dsn, "Consumer": consumer, "Messages": count, "HandWritten": handWritten,
	})
	require.NoError(c.b, err)
	ctx, cancel := context.WithTimeout(c.b.Context(), benchmarkRunTimeout)
	defer cancel()
	program := exec.CommandContext(ctx, c.command[0], append(slices.Clone(c.command[1:]), string(config))...)
	program.Stderr = os.Stderr
	output, err := program.Output()
	require.NoError(c.b, err, "%s", output)
	lines := strings.Split(strings.TrimSpace(string(output)), "\n") // KafkaJS logs to standard output.
	_, err = fmt.Sscan(lines[len(lines)-1], &rate, &peakKiB)
	require.NoError(c.b, err, "%s", output)
	applied, err := c.database.Applied(ctx, consumer)
	require.NoError(c.b, err)
	require.Equal(c.b, count, len(applied))
	return rate, peakKiB
}

// payment returns a message of about 300 bytes.
func payment(number int) (key string, body []byte) {
	key = fmt.Sprint("payment-", number)
	return key, fmt.Appendf(nil, `{"id": %q, "note": %q}`, key, strings.Repeat("x", 256))
}

// startKafka has one topic for each size, which every new group reads from the beginning.
func startKafka(b *testing.B) (string, fillQueue) {
	kafka, filled := kafkadriver.NewApache(b, 1), map[int]bool{}
	producer, err := kgo.NewClient(kgo.SeedBrokers(kafka.Seeds()...), kgo.ProducerBatchCompression(kgo.NoCompression()))
	require.NoError(b, err)
	b.Cleanup(producer.Close)
	return kafka.Seeds()[0], func(b *testing.B, n int) string {
		topic := fmt.Sprint("payments-", n)
		if filled[n] {
			return topic
		}
		filled[n] = true
		kafka.CreateTopic(b, topic, benchmarkPartitions, nil)
		kafka.CreateTopic(b, topic+kafkadriver.DeadSuffix, 1, nil)
		batch := make([]conformance.Message, n)
		for i := range batch {
			key, body := payment(i)
			batch[i] = conformance.Message{Group: key, Headers: map[string]string{conformance.KeyHeader: key}, Body: body}
		}
		require.NoError(b, producer.ProduceSync(b.Context(), kafkadriver.Records(topic, batch)...).FirstErr())
		return topic
	}
}

// startRabbit has one quorum queue for each size, and replaces what earlier runs took from it.
func startRabbit(b *testing.B) (string, fillQueue) {
	addr, sent := brokerserver.StartRabbitMQ(b).Addr, 0
	connection, err := amqp.Dial(brokerserver.RabbitMQURL(addr, "admin"))
	require.NoError(b, err)
	b.Cleanup(func() { _ = connection.Close() }) // the broker is about to be deleted
	channel, err := connection.Channel()
	require.NoError(b, err)
	require.NoError(b, channel.Confirm(false))
	return addr, func(b *testing.B, n int) string {
		name, quorum := fmt.Sprint("payments-", n), amqp.Table{"x-queue-type": "quorum"}
		_, err := channel.QueueDeclare(name+rabbitdriver.DeadSuffix, true, false, false, false, quorum)
		require.NoError(b, err)
		queue, err := channel.QueueDeclare(name, true, false, false, false, quorum)
		require.NoError(b, err)
		for missing := n - queue.Messages; missing > 0; missing-- {
			sent++
			key, body := payment(sent)
			confirmation, err := channel.PublishWithDeferredConfirm("", name, false, false,
				amqp.Publishing{Headers: amqp.Table{conformance.KeyHeader: key}, Body: body})
			require.NoError(b, err)
			if missing%1000 == 1 {
				require.True(b, confirmation.Wait())
			}
		}
		return name
	}
}
