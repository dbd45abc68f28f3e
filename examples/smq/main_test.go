package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/smqserver"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestGuideQuotesTheExample(t *testing.T) {
	doctest.Excerpts(t, "broker/kvsmq/README.md", "examples/smq/main.go")
}

func TestOrdersAreChargedOnce(t *testing.T) {
	slow.Test(t)
	logtest.Watch(t, logtest.DeadLetters)
	account, ctx := smqserver.Start(t), t.Context()
	t.Setenv("ALIBABA_CLOUD_ACCESS_KEY_ID", smqserver.TemporaryKeyID)
	t.Setenv("ALIBABA_CLOUD_ACCESS_KEY_SECRET", smqserver.Secret)
	t.Setenv("ALIBABA_CLOUD_SECURITY_TOKEN", smqserver.Token)
	fill := func(queue string, properties map[string]string, orders ...string) {
		require.NoError(t, account.Create(ctx, queue, smqserver.Settings{MessageRetentionPeriod: 7 * 24 * 3600}))
		for _, order := range orders {
			body := base64.StdEncoding.EncodeToString(fmt.Appendf(nil, `{"order": %q, "account": "alice", "cents": 125}`, order))
			require.NoError(t, account.Send(ctx, queue, smqserver.NewMessage(body, properties)))
		}
	}
	fill("payments", nil, "order-9527", "order-9527", "")
	fill("payments-dead", map[string]string{"kvonce-consumer": "debits", "kvonce-reason": "no key"}, "order-9527", "order-9528")

	endpoints := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	c, err := client.Open(ctx, client.WithEndpoints(endpoints...))
	require.NoError(t, err)
	defer closeClient(c)
	expect := func(balance string, deadLetters int) {
		entry, err := c.Get(ctx, "accounts/alice")
		require.NoError(t, err)
		n, err := account.Count(ctx, "payments-dead")
		require.Equal(t, []any{balance, deadLetters, nil}, []any{string(entry.Value), n, err})
	}
	running, stop := context.WithCancel(ctx)
	result := make(chan error, 1)
	go func() { result <- run(running, account.Endpoint, endpoints, false) }()
	assert.Eventually(t, func() bool {
		n, err := account.Count(ctx, "payments")
		return err == nil && n == 0
	}, time.Minute, 50*time.Millisecond)
	stop()
	require.NoError(t, <-result)
	expect("-125", 3)

	// The replay charges only the new order, and leaves the payment that has none.
	require.NoError(t, run(ctx, account.Endpoint, endpoints, true))
	expect("-250", 1)
}
