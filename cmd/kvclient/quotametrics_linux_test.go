package main

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func TestQuotaRejectionsAreCounted(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"key space": testKeySpaceRejections,
		"clients":   testClientRejections,
	})
}

func (h *host) requireRejections(quota string, count int) {
	h.t.Helper()
	series := fmt.Sprintf("kvonce_quota_rejections_total{name=%q} %d\n", quota, count)
	_, metrics := send(http.DefaultClient, http.MethodGet, "http://"+h.http+"/metrics", "")
	require.Contains(h.t, metrics, series)
}

func testKeySpaceRejections(t *testing.T, s *site) {
	h := s.cluster(1, "--setting key_space_bytes=1MiB")[0]
	h.requireRejections("key_space_bytes", 0)
	s.fill("KEY_SPACE_FULL", "key_space_bytes", func(i int) string {
		return s.try(fmt.Sprintf("put k%d %s --timeout 1m", i, large)).stderr
	})
	h.requireRejections("key_space_bytes", 1)

	txn := fmt.Sprintf(`{"then": [{"put": {"key": "last", "value": %q}}]}`, large)
	require.Contains(t, h.post("/v1/inbox/process/payments/m", `{"txn": `+txn+`}`), "KEY_SPACE_FULL")
	h.requireRejections("key_space_bytes", 2)
	for range 2 { // The second response is a replay.
		require.Contains(t, h.post("/v1/txn", txn, "Idempotency-Key", "write-1"), "KEY_SPACE_FULL")
	}
	h.requireRejections("key_space_bytes", 3)
}

func testClientRejections(t *testing.T, s *site) {
	h := s.cluster(1, "--setting max_clients=1 --setting ephemeral_keys_per_client=1")[0]
	ctx, c := s.open()
	_, err := c.Put(ctx, "first", nil, client.Ephemeral())
	require.NoError(t, err)
	_, err = c.Put(ctx, "second", nil, client.Ephemeral())
	require.ErrorContains(t, err, "EPHEMERAL_FULL")
	h.requireRejections("ephemeral_keys_per_client", 1)

	ctx, second := s.open(client.WithoutWaitingForRoom())
	_, err = second.Put(ctx, "third", nil)
	require.ErrorContains(t, err, "CLIENTS_FULL")
	h.requireRejections("max_clients", 1)
	h.requireRejections("max_clients_per_user", 0)
}
