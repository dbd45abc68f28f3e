//go:build unix

package manual

import (
	"fmt"
	"net"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A queue is a sample's source, with the command of its worker. The samples are edited only to
// shorten the time in which a broker notices a kill.
type queue struct {
	worker       []string
	publish      func(bodies ...string)
	deadLetters  func() int
	replay       func()
	ordered      bool
	passesLeases bool // whether later messages run while another worker holds one
	mayRewind    bool // whether a rebalance can deliver finished messages again
}

func kafkaWorker(a *application, s *servers) queue {
	edit := []string{"groupId:", "consumer: { sessionTimeout: 6000, heartbeatInterval: 1000 }, groupId:"}
	if a.isPython() {
		edit = []string{`"group.id"`, `"session.timeout.ms": 6000, "heartbeat.interval.ms": 1000, "group.id"`}
	}
	return kafkaSample(a, s, "kafka-worker", edit...)
}

func confluentWorker(a *application, s *servers) queue {
	return kafkaSample(a, s, "confluent-worker",
		"groupId:", `consumer: { "session.timeout.ms": 6000, "heartbeat.interval.ms": 1000 }, groupId:`)
}

func kafkaSample(a *application, s *servers, marker string, edit ...string) queue {
	a.env = append(a.env, "KAFKA_BROKERS="+strings.Join(s.kafka.Seeds(), ","))
	q := kafkaTopic(a, s)
	q.worker, q.replay = a.script("worker"), a.replayer(a.copySample(consumersGuide, marker, edit...))
	return q
}

// The poll interval is shorter than the full run's outage.
func fastStreamWorker(a *application, s *servers) queue {
	q := kafkaWorker(a, s)
	a.copySample(taskQueuesGuide, "faststream", "group_id=", "max_poll_interval_ms=30_000, group_id=")
	q.worker = []string{a.interpreter(), "-c", "import app, asyncio; asyncio.run(app.app.run())"}
	return q
}

// replayer puts the manual's call of replay in the place of a worker's call of run.
func (a *application) replayer(worker string) func() {
	before, _, found := strings.Cut(worker, "consumer.run(source)")
	require.True(a.t, found, "the worker has no call of run")
	setUp := strings.TrimSuffix(before, "await ")
	a.write("replay"+a.extension, setUp+a.printed(consumersGuide, "replay"))
	return func() { require.Regexp(a.t, `applied:? 1\b`, a.run(a.script("replay")...)) }
}

func kafkaTopic(a *application, s *servers) queue {
	s.kafka.CreateTopic(a.t, a.name, 1, nil)
	s.kafka.CreateTopic(a.t, a.name+"-dead", 1, nil)
	producer, err := kgo.NewClient(kgo.SeedBrokers(s.kafka.Seeds()...), kgo.ProducerBatchCompression(kgo.GzipCompression()))
	require.NoError(a.t, err)
	a.t.Cleanup(producer.Close)
	// FastStream's own parser skips a record with such headers.
	headers := []kgo.RecordHeader{{Key: "binary", Value: []byte{0xff}}, {Key: "null"}}
	return queue{
		ordered:   true,
		mayRewind: true,
		publish: func(bodies ...string) {
			records := []*kgo.Record{{Topic: a.name, Key: []byte("tombstone")}}
			for _, body := range bodies {
				records = append(records, &kgo.Record{Topic: a.name, Value: []byte(body), Headers: headers})
			}
			require.NoError(a.t, producer.ProduceSync(a.t.Context(), records...).FirstErr())
		},
		deadLetters: func() int {
			size, err := s.kafka.Size(a.t.Context(), a.name+"-dead", 1)
			require.NoError(a.t, err)
			// A rebalance can repeat a dead letter, so their number would not reveal a tombstone.
			require.NotRegexp(a.t, "JSONDecodeError|JSON input", a.output.String(), "a tombstone was parsed")
			return size
		},
	}
}

func rabbitWorker(a *application, s *servers) queue {
	a.env = append(a.env, "AMQP_URL="+s.rabbit+","+s.rabbit)
	a.run(a.script("poison", a.payment("poison", 400).body())...)
	channel := rabbitChannel(a, s)
	rabbitQueue(a, channel, a.name)
	return queue{
		worker:      a.script("worker"),
		replay:      a.replayer(a.copySample(consumersGuide, "rabbitmq-worker")),
		deadLetters: rabbitQueue(a, channel, a.name+"-dead"),
		ordered:     true,
		publish: func(bodies ...string) {
			for _, body := range bodies {
				require.NoError(a.t, channel.Publish("", a.name, false, false, amqp.Publishing{Body: []byte(body)}))
			}
		},
	}
}

func rabbitChannel(a *application, s *servers) *amqp.Channel {
	connection, err := amqp.DialConfig(s.rabbit, amqp.Config{Heartbeat: waitTimeout, Dial: amqp.DefaultDial(waitTimeout)})
	require.NoError(a.t, err)
	a.t.Cleanup(func() { connection.Close() })
	channel, err := connection.Channel()
	require.NoError(a.t, err)
	return channel
}

// rabbitQueue declares a queue, and returns a function that counts its messages.
func rabbitQueue(a *application, channel *amqp.Channel, name string) func() int {
	size := func() int {
		declared, err := channel.QueueDeclare(name, true, false, false, false, nil)
		require.NoError(a.t, err)
		return declared.Messages
	}
	size()
	return size
}

func celeryWorker(a *application, s *servers) queue {
	a.env = append(a.env, "CELERY_BROKER_URL="+s.rabbit)
	a.copySample(taskQueuesGuide, "celery", "Celery(", fmt.Sprintf("Celery(task_default_queue=%q, ", a.name))
	a.copySample(taskQueuesGuide, "celery-replay")
	return queue{
		worker: []string{a.interpreter(), "-m", "celery", "--app=tasks", "worker", "--concurrency=2",
			"--hostname=" + a.name, "--without-mingle", "--without-gossip"},
		publish:     func(bodies ...string) { a.run(a.script("enqueue", bodies...)...) },
		deadLetters: rabbitQueue(a, rabbitChannel(a, s), a.name+"-dead"),
		replay:      func() { a.run(a.script("replay")...) },
	}
}

func bullWorker(a *application, s *servers) queue {
	a.env = append(a.env, "REDIS_URL=redis://"+s.valkey, "QUEUE="+a.name)
	a.copySample(taskQueuesGuide, "bullmq",
		"maxStalledCount", "lockDuration: 6000, stalledInterval: 1000, maxStalledCount")
	a.copySample(taskQueuesGuide, "bullmq-replay")
	return queue{
		worker:       a.script("worker"),
		publish:      func(bodies ...string) { a.run(a.script("enqueue", bodies...)...) },
		replay:       func() { a.run(a.script("replay")...) },
		passesLeases: true,
		deadLetters: func() (failed int) {
			connection, err := net.Dial("tcp", s.valkey)
			require.NoError(a.t, err)
			defer connection.Close()
			_, err = fmt.Fprintf(connection, "ZCARD bull:%s:failed\r\n", a.name)
			require.NoError(a.t, err)
			_, err = fmt.Fscanf(connection, ":%d", &failed)
			require.NoError(a.t, err)
			return failed
		},
	}
}
