package kvsqs

import (
	"context"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
)

// withCluster runs test on virtual time, with a client of a single-node cluster in memory.
func withCluster(t *testing.T, test func(*testing.T, *client.Client)) {
	memcluster.Replay(t, 1, nil, func(t *testing.T, cluster *memcluster.Cluster) {
		cluster.Rise()
		logger, listener := slog.New(slog.DiscardHandler), bufconn.Listen(1<<20)
		server := transport.NewServer(cluster.Leader().Service, transport.ServerOptions{Logger: logger})
		go func() { _ = server.Serve(listener) }()
		stopping, cancel := context.WithCancel(t.Context())
		cancel()
		defer server.GracefulStop(stopping)
		dial := func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }
		c, err := client.Open(t.Context(), client.WithPinnedEndpoints("127.0.0.1:1"),
			client.WithDialOptions(grpc.WithContextDialer(dial)), client.WithLogger(logger))
		require.NoError(t, err)
		defer func() { assert.NoError(t, c.Close(t.Context())) }()
		test(t, c)
	})
}

// drain runs two workers until the source queue is empty.
func (m *model) drain(t *testing.T, consumer *client.Consumer, config Config, h client.Handler) {
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for range 2 {
		workers.Go(func() { assert.NoError(t, consumer.Run(ctx, NewSource(config), h)) })
	}
	start := time.Now()
	require.Eventually(t, func() (empty bool) {
		m.locked(func() { empty = len(m.source.messages()) == 0 })
		return empty
	}, 10*time.Minute, time.Second)
	m.locked(func() {
		t.Logf("drained in %v; requests: %v; throttled: %d", time.Since(start), m.requests, m.throttled)
	})
}

func count(_ context.Context, w *client.Work) ([]byte, error) {
	w.Txn.Then(client.OpIncrement("applied", 1))
	return nil, nil
}

// backlog returns a model with n FIFO messages, whose redrive policy tolerates no redelivery.
func backlog(n int) *model {
	m := newModel(true)
	m.source.maxReceiveCount = 1
	for i := range n {
		m.put(m.source, strconv.Itoa(i/2), strconv.Itoa(i))
	}
	return m
}

func TestBacklogWithinTheQuotaDeadLettersNothing(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	withCluster(t, func(t *testing.T, c *client.Client) {
		m := backlog(20_000)
		m.drain(t, c.Consumer("debits"), m.config(), count)
		dead, _ := m.bodies(m.dead)
		require.Zero(t, len(dead))
		applied, err := c.Get(t.Context(), "applied")
		require.NoError(t, err)
		require.Equal(t, "20000", string(applied.Value))
	})
}

// A low quota stands for many workers that share the real one.
func TestBacklogBeyondTheQuotaSlowsTheWorkers(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	withCluster(t, func(t *testing.T, c *client.Client) {
		m := backlog(2000)
		m.quota, m.source.maxReceiveCount = 40, 3
		m.drain(t, c.Consumer("debits"), m.config(), count)
		require.Positive(t, m.throttled)
		m.requireVisibleDeadLetters(t)
	})
}

func TestThrottledDeadLettersAreCopiedOnce(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	withCluster(t, func(t *testing.T, c *client.Client) {
		m := backlog(1000)
		want, _ := m.bodies(m.source)
		config := m.config()
		config.Key = func(types.Message) (string, error) { return "", nil }
		m.drain(t, c.Consumer("debits"), config, count)
		require.Positive(t, m.throttled)
		dead, _ := m.bodies(m.dead)
		require.Equal(t, want, dead)
		for _, letter := range m.dead.messages() {
			require.Contains(t, letter.MessageAttributes, "kvonce-reason", "the redrive policy moved it")
		}
	})
}
