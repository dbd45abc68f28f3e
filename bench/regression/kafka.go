package regression

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

const (
	partitions      = 4
	kafkaProperties = `process.roles=broker,controller
node.id=0
log.dirs=%s
listeners=PLAINTEXT://%s,CONTROLLER://%s
controller.quorum.voters=0@%[3]s
controller.listener.names=CONTROLLER
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
`
)

func findKafka() (java, jars string, err error) {
	jars = filepath.Join(os.Getenv("KVONCE_TEST_BROKERS"), "kafka", "kafka-jars")
	if _, err = os.Stat(jars); err == nil {
		java, err = exec.LookPath("java")
	}
	if err != nil {
		err = fmt.Errorf("the row kafka needs Java and KVONCE_TEST_BROKERS (see .ci/README.md); "+
			"to skip it, list the others in -rows: %w", err)
	}
	return java, jars, err
}

// kafkaBroker is one running broker with the workload's topics.
type kafkaBroker struct {
	address, dir string
	process      *cluster.Process
}

// startKafka uses the given port and the next. The caller must close the broker.
func startKafka(ctx context.Context, dir string, port int) (*kafkaBroker, error) {
	log.Print("starting Kafka")
	k := &kafkaBroker{address: freeport.Address(port), dir: dir}
	config := filepath.Join(dir, "server.properties")
	properties := fmt.Appendf(nil, kafkaProperties, filepath.Join(dir, "data"), k.address, freeport.Address(port+1))
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(config, properties, 0o600)); err != nil {
		return nil, err
	}
	if err := k.formatAndStart(ctx, config); err != nil {
		return nil, err
	}
	if err := createTopics(ctx, k.address); err != nil {
		err = fmt.Errorf("%w; end of Kafka's log:\n%s", err, k.process.LogTail())
		return nil, errors.Join(err, k.close())
	}
	return k, nil
}

func (k *kafkaBroker) formatAndStart(ctx context.Context, config string) error {
	java, jars, err := findKafka()
	if err != nil {
		return err
	}
	// The optimizing compiler would take CPU time from the first rounds.
	jvm := []string{"-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData",
		"-Djava.io.tmpdir=" + k.dir, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", filepath.Join(jars, "*")}
	format := append(jvm, "kafka.tools.StorageTool", "format", "--cluster-id", "a3ZvbmNlLWJlbmNoLTAwMQ", "--config", config)
	if out, err := exec.CommandContext(ctx, java, format...).CombinedOutput(); err != nil {
		return fmt.Errorf("format Kafka's storage: %w\n%s", err, out)
	}
	k.process, err = cluster.StartServer(java, append(jvm, "kafka.Kafka", config), nil, filepath.Join(k.dir, "log"))
	return err
}

func (k *kafkaBroker) close() error { return errors.Join(k.process.Kill(), os.RemoveAll(k.dir)) }

// createTopics retries until the broker has started.
func createTopics(ctx context.Context, broker string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*harness.StallTimeout)
	defer cancel()
	kafka, err := kgo.NewClient(kgo.SeedBrokers(broker))
	if err != nil {
		return err
	}
	defer kafka.Close()
	request := kmsg.NewPtrCreateTopicsRequest()
	for _, topic := range []string{workload.Topic, workload.DeadLetterTopic} {
		request.Topics = append(request.Topics,
			kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: partitions, ReplicationFactor: 1})
	}
	return harness.Retry(ctx, func(ctx context.Context) error {
		response, err := request.RequestWith(ctx, kafka)
		if err != nil {
			return err
		}
		for _, t := range response.Topics {
			if t.ErrorCode != kerr.TopicAlreadyExists.Code {
				err = errors.Join(err, kerr.ErrorForCode(t.ErrorCode))
			}
		}
		return err
	})
}

// produceBacklog fills the topic. The record key is the account, so ordering holds back few
// messages.
func produceBacklog(ctx context.Context, broker string, d time.Duration, perSecond int) (records, distinct int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, harness.StallTimeout+d)
	defer cancel()
	kafka, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.DefaultProduceTopic(workload.Topic))
	if err != nil {
		return 0, 0, err
	}
	defer kafka.Close()
	stream := workload.Stream{Distinct: new(atomic.Int64)}
	for err == nil && float64(records) < float64(perSecond)*d.Seconds() {
		var chunk []*kgo.Record
		for _, delivery := range stream.Next(1000) {
			delivery.Again = false // a duplicate has the same body
			chunk = append(chunk, kgo.KeySliceRecord([]byte(delivery.Account()), delivery.Content()))
		}
		records += int64(len(chunk))
		err = kafka.ProduceSync(ctx, chunk...).FirstErr()
	}
	return records, stream.Distinct.Load(), err
}
