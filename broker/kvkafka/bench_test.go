package kvkafka

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"runtime"
	"runtime/metrics"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

const (
	backlogSize = 20_000
	recordKeys  = 1000
	valueBytes  = 256
	// workerVariable names the environment variable that passes a job, in JSON, to a worker process
	// of BenchmarkWorkerMemory.
	workerVariable = "KVKAFKA_BENCHMARK_JOB"
)

// BenchmarkRunVersusProcess compares Consumer.Run on one partition with direct Consumer.Process
// calls, on a cluster of three processes. The two measurements alternate, so a change in the
// machine's speed affects both. The time for Run includes connecting to Kafka, joining the group
// and shutting down. Use -benchtime=5x.
func BenchmarkRunVersusProcess(b *testing.B) {
	for _, concurrency := range []int{64, 256} {
		b.Run(fmt.Sprint("concurrency=", concurrency), func(b *testing.B) {
			store, _ := startCluster(b)
			var direct, run time.Duration
			for round := 0; b.Loop(); round++ {
				f, records := createBacklog(b, fmt.Sprint("run-", round), backlogSize)
				start := time.Now()
				processDirectly(b, store, fmt.Sprint("direct-", round), records, concurrency)
				direct += time.Since(start)

				j := job{Brokers: f.broker.ListenAddrs(), Topic: f.topic, Records: len(records), Concurrency: concurrency}
				start = time.Now()
				require.NoError(b, j.consume(b.Context(), store))
				run += time.Since(start)
				requireApplied(f, store, len(records))
				f.broker.Close()
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(b.N*backlogSize)/direct.Seconds(), "process/s")
			b.ReportMetric(float64(b.N*backlogSize)/run.Seconds(), "run/s")
			b.ReportMetric(direct.Seconds()/run.Seconds(), "run/process")
		})
	}
}

// BenchmarkWorkerMemory compares a worker's peak memory for backlogs of N and 10N records. The
// worker is a separate process, because the Kafka emulator keeps the backlog in the benchmark's own
// process. Use -benchtime=1x.
func BenchmarkWorkerMemory(b *testing.B) {
	store, endpoints := startCluster(b)
	measure := func(topic string, records int) memoryUsage {
		f, _ := createBacklog(b, topic, records)
		usage := job{Endpoints: endpoints, Brokers: f.broker.ListenAddrs(), Topic: topic, Records: records,
			Concurrency: 64}.consumeInChild(b)
		requireApplied(f, store, records)
		return usage
	}
	var small, large memoryUsage
	for round := 0; b.Loop(); round++ {
		small = measure(fmt.Sprint("small-", round), backlogSize)
		large = measure(fmt.Sprint("large-", round), 10*backlogSize)
	}
	report := func(name string, small, large uint64) {
		b.ReportMetric(float64(small)/(1<<20), name+"-MiB-N")
		b.ReportMetric(float64(large)/(1<<20), name+"-MiB-10N")
		b.ReportMetric(float64(large)/float64(small), name+"-10N/N")
	}
	b.ReportMetric(0, "ns/op")
	report("heap", small.Heap, large.Heap)
	report("total", small.Total, large.Total)
}

func startCluster(b *testing.B) (*client.Client, []string) {
	endpoints := clustertest.Start(b, localcluster.Config{Log: io.Discard}).Endpoints()
	store, err := client.Open(b.Context(), client.WithEndpoints(endpoints...))
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, store.Close(context.Background())) })
	return store, endpoints
}

func createBacklog(b *testing.B, topic string, size int) (*fixture, []*kgo.Record) {
	f := createTopics(b, startBroker(b), topic, 1)
	records := numbered(size)
	for i, record := range records {
		record.Key, record.Value = []byte(strconv.Itoa(i%recordKeys)), incompressible(valueBytes)
	}
	f.produce(records)
	return f, records
}

func requireApplied(f *fixture, store *client.Client, records int) {
	counter, err := store.Get(f.ctx(), f.topic)
	require.NoError(f.t, err)
	require.Equal(f.t, strconv.Itoa(records), string(counter.Value))
	require.EqualValues(f.t, records, f.committed(0))
}

func processDirectly(b *testing.B, store *client.Client, name string, records []*kgo.Record, concurrency int) {
	consumer := store.Consumer(name)
	var taken atomic.Int64
	var callers sync.WaitGroup
	for range concurrency {
		callers.Go(func() {
			for i := int(taken.Add(1)); i <= len(records); i = int(taken.Add(1)) {
				message := client.Message{Key: strconv.Itoa(i - 1), Body: records[i-1].Value}
				if _, err := consumer.Process(b.Context(), message, store.Txn().Then(client.OpIncrement(name, 1))); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	callers.Wait()
}

// job is a backlog to consume with the default Kafka options.
type job struct {
	Endpoints, Brokers   []string
	Topic                string
	Records, Concurrency int
}

func (j job) consume(ctx context.Context, store *client.Client) error {
	kafka, err := kgo.NewClient(ClientOptions(kgo.SeedBrokers(j.Brokers...), kgo.ConsumerGroup(j.Topic))...)
	if err != nil {
		return err
	}
	defer kafka.Close()
	ctx, stop := context.WithTimeout(ctx, 5*time.Minute)
	defer stop()
	var handled atomic.Int64
	count := func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpIncrement(j.Topic, 1))
		if handled.Add(1) == int64(j.Records) {
			stop()
		}
		return nil, nil
	}
	source := NewSource(testConfig(kafka, j.Topic))
	return store.Consumer(j.Topic, client.WithoutLease()).Run(ctx, source, count, client.WithConcurrency(j.Concurrency))
}

// memoryUsage is a worker's peak memory in bytes.
type memoryUsage struct {
	Heap  uint64 // live heap after a garbage collection
	Total uint64 // obtained from the operating system
}

func (j job) consumeInChild(b *testing.B) (usage memoryUsage) {
	encoded, err := json.Marshal(j)
	require.NoError(b, err)
	worker := exec.CommandContext(b.Context(), os.Args[0])
	worker.Env, worker.Stderr = append(os.Environ(), workerVariable+"="+string(encoded)), os.Stderr
	output, err := worker.Output()
	require.NoError(b, err)
	require.NoError(b, json.Unmarshal(output, &usage))
	return usage
}

// runAsMemoryWorker runs the job that consumeInChild passed to this process. It returns false if
// there is no such job.
func runAsMemoryWorker() bool {
	encoded, isWorker := os.LookupEnv(workerVariable)
	if isWorker {
		if err := measureJob(encoded); err != nil {
			log.Fatal(err)
		}
	}
	return isWorker
}

func measureJob(encoded string) error {
	var j job
	if err := json.Unmarshal([]byte(encoded), &j); err != nil {
		return err
	}
	ctx := context.Background()
	store, err := client.Open(ctx, client.WithEndpoints(j.Endpoints...))
	if err != nil {
		return err
	}
	defer store.Close(ctx)
	var peak atomic.Uint64
	go func() {
		live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
		for range time.Tick(5 * time.Millisecond) {
			metrics.Read(live)
			peak.Store(max(peak.Load(), live[0].Value.Uint64()))
		}
	}()
	if err := j.consume(ctx, store); err != nil {
		return err
	}
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return json.NewEncoder(os.Stdout).Encode(memoryUsage{Heap: peak.Load(), Total: stats.Sys})
}
