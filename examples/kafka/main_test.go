package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestPaymentsAreDebitedOnce(t *testing.T) {
	logtest.Watch(t, logtest.DeadLetters)
	const payments, cents = 50, 125
	endpoints := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	broker, err := kfake.NewCluster(kfake.SeedTopics(1, "payments"))
	require.NoError(t, err)
	defer broker.Close()
	require.NoError(t, broker.CreateTopic("payments-dead", 1, map[string]string{"retention.ms": "-1", "min.insync.replicas": "2"}))
	kafka, err := kgo.NewClient(kgo.SeedBrokers(broker.ListenAddrs()...),
		kgo.DefaultProduceTopic("payments"), kgo.ConsumeTopics("payments-dead"))
	require.NoError(t, err)
	defer kafka.Close()
	malformed := strings.Repeat("not JSON", 100) // long enough to be compressed
	tombstone := &kgo.Record{Key: []byte("alice")}
	records := []*kgo.Record{tombstone, kgo.KeyStringRecord("alice", malformed)}
	for i := range 2 * payments {
		value := fmt.Sprintf(`{"id": "order-%d", "account": "alice", "cents": %d}`, i%payments, cents)
		records = append(records, kgo.KeyStringRecord("alice", value))
	}
	require.NoError(t, kafka.ProduceSync(ctx, records...).FirstErr())

	running, stop := context.WithCancel(ctx)
	result := make(chan error, 1)
	go func() { result <- run(running, broker.ListenAddrs(), endpoints, false) }()
	_, err = broker.WaitGroupInfo(ctx, "debits", func(group *kfake.GroupInfo) bool {
		return group != nil && group.Commits["payments"][0].Offset == int64(len(records))
	})
	stop()
	require.NoError(t, <-result)
	require.NoError(t, err)

	c, err := client.Open(ctx, client.WithEndpoints(endpoints...))
	require.NoError(t, err)
	defer closeClient(c)
	balance, err := c.Get(ctx, "accounts/alice")
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(-payments*cents), string(balance.Value))
	var dead []*kgo.Record
	for len(dead) == 0 {
		require.NoError(t, ctx.Err())
		dead = kafka.PollFetches(ctx).Records()
	}
	require.Equal(t, malformed, string(dead[0].Value))
	require.EqualValues(t, kgo.CodecGzip, dead[0].Attrs.CompressionType(), "KafkaJS has no other codec")

	// A replay applies a valid dead letter once, and leaves the malformed one.
	letter := &kgo.Record{Topic: "payments-dead", Headers: dead[0].Headers,
		Value: []byte(`{"id": "order-late", "account": "alice", "cents": 1}`)}
	require.NoError(t, kafka.ProduceSync(ctx, letter).FirstErr())
	for range 2 {
		require.NoError(t, run(ctx, broker.ListenAddrs(), endpoints, true))
		balance, err = c.Get(ctx, "accounts/alice")
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(-payments*cents-1), string(balance.Value))
		require.Zero(t, broker.GroupInfo("debits.replay.debits").Commits["payments-dead"][0].Offset)
	}
}
