package localcluster_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"runtime/metrics"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// BenchmarkBulkRetry retries b.N dead letters, and a tenth as many, on three nodes. It compares the
// client's peak live heap for the two sizes, and the latency of another client's sequential writes
// during the larger retry with their latency just before it. Run it with -benchtime 100000x.
func BenchmarkBulkRetry(b *testing.B) {
	if b.N < 10 { // the testing package makes a trial run with b.N = 1
		return
	}
	small, large := measureBulkRetry(b, b.N/10), measureBulkRetry(b, b.N)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(b.N)/large.elapsed.Seconds(), "retries/s")
	b.ReportMetric(float64(large.heap)/(1<<20), "heap-MiB")
	b.ReportMetric(float64(large.heap)/float64(small.heap), "heap/heap-at-tenth")
	for _, p := range []int{50, 99} {
		b.ReportMetric(percentile(large.busy, p).Seconds()*1000, fmt.Sprintf("p%d-ms", p))
		b.ReportMetric(float64(percentile(large.busy, p))/float64(percentile(large.idle, p)), fmt.Sprintf("p%d/idle-p%d", p, p))
	}
	b.ReportMetric(percentile(large.busy, 100).Seconds()*1000, "max-ms")
}

type bulkMeasurement struct {
	elapsed time.Duration
	heap    uint64
	// idle and busy are the writer's latencies without and with the retry.
	idle, busy []time.Duration
}

func measureBulkRetry(b *testing.B, n int) (m bulkMeasurement) {
	c, stop := clustertest.StartUntil(b, localcluster.Config{Flags: clustertest.Steady()})
	defer stop()
	open := func() *client.Client {
		opened, err := client.Open(b.Context(), client.WithEndpoints(c.Endpoints()...),
			client.WithLogger(slog.New(slog.DiscardHandler)))
		require.NoError(b, err)
		return opened
	}
	worker := open()
	rejectMessages(b, worker.Consumer("payments", client.WithLease(time.Minute)), n)
	require.NoError(b, worker.Close(b.Context()))
	writer, operator := open(), open()
	defer func() { _, _ = writer.Close(b.Context()), operator.Close(b.Context()) }()

	m.idle = timeWritesDuring(b, writer, func() { time.Sleep(3 * time.Second) })
	runtime.GC()
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	m.busy = timeWritesDuring(b, writer, func() {
		start := time.Now()
		s, err := operator.Inbox().RetryAll(b.Context(), "payments", client.InboxFilter{}, client.BulkOptions{Report: func(client.BulkItem) {
			metrics.Read(live)
			m.heap = max(m.heap, live[0].Value.Uint64())
		}})
		m.elapsed = time.Since(start)
		require.NoError(b, err)
		require.EqualValues(b, n, s.Applied)
	})
	return m
}

func rejectMessages(b *testing.B, consumer *client.Consumer, n int) {
	var g errgroup.Group
	g.SetLimit(256)
	for i := range n {
		g.Go(func() error {
			grant, _, err := consumer.Begin(b.Context(), client.Message{Key: fmt.Sprintf("order-%09d", i)})
			if err != nil {
				return err
			}
			return grant.Abandon(b.Context(), client.GiveUp(errors.New("connection refused")))
		})
	}
	require.NoError(b, g.Wait())
}

// timeWritesDuring writes one key after another while f runs, and returns the sorted latencies.
func timeWritesDuring(b *testing.B, c *client.Client, f func()) (latencies []time.Duration) {
	running, finish := context.WithCancel(b.Context())
	defer finish()
	var g errgroup.Group
	g.Go(func() error {
		for len(latencies) == 0 || running.Err() == nil {
			start := time.Now()
			if _, err := c.Put(b.Context(), "key", []byte("value")); err != nil {
				return err
			}
			latencies = append(latencies, time.Since(start))
		}
		return nil
	})
	f()
	finish()
	require.NoError(b, g.Wait())
	slices.Sort(latencies)
	return latencies
}

func percentile(sorted []time.Duration, p int) time.Duration { return sorted[(len(sorted)-1)*p/100] }
