package httpapi

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

type duplicateCounts struct{ Duplicates, Replayed int }

func countDuplicates(t *testing.T, n Node) (counts duplicateCounts) {
	t.Helper()
	require.NoError(t, json.Unmarshal(mustServe(t, n, http.MethodGet, "/v1/cluster", ""), &counts))
	return counts
}

func mustServe(t *testing.T, n Node, method, path, body string) []byte {
	t.Helper()
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Idempotency-Key", "k")
	newAPI(n).ServeHTTP(w, r)
	require.Equal(t, http.StatusOK, w.Code, "%s", w.Body)
	return w.Body.Bytes()
}

func TestClusterEndpointCountsEachDuplicateOnce(t *testing.T) {
	memcluster.Run(t, 3, nil, func(t *testing.T, c *memcluster.Cluster) {
		c.WaitRecords()
		leader := c.Leader()
		for i, path := range []string{"/v1/incr/n", "/v1/inbox/process/payments/m"} {
			for _, n := range append(c.Others(leader), leader) {
				mustServe(t, n.Service, http.MethodPost, path, "{}")
			}
			require.Equal(t, duplicateCounts{Duplicates: 2 * (i + 1)}, countDuplicates(t, leader.Service), path)
		}

		client := memcluster.Register(t, leader, "client", 0)
		for range 2 {
			leader.Do(client.Caller, memcluster.Increment(1, "n"))
		}
		require.Equal(t, duplicateCounts{Duplicates: 5, Replayed: 1}, countDuplicates(t, leader.Service))

		// The third response is both a replay and a duplicate message.
		for _, sequence := range []uint64{2, 3, 3} {
			r := memcluster.Increment(sequence, "n")
			r.GetWrite().Command.Kind = &kvoncev1.Command_Inbox{Inbox: &kvoncev1.InboxCall{
				Consumer: []byte("payments"), MessageKey: []byte("other"),
				Kind: &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{
					Delivery: &kvoncev1.Delivery{Fingerprint: []byte("f")}}}}}
			out := leader.Do(client.Caller, r)
			require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
		}
		require.Equal(t, duplicateCounts{Duplicates: 7, Replayed: 2}, countDuplicates(t, c.Others(leader)[0].Service))
	})
}

func TestClusterEndpointListsLongPendingConsumers(t *testing.T) {
	n := stubNode{consumers: service.ConsumerStats{Backlogs: []service.Backlog{
		{Consumer: "payments", LongestPending: time.Hour}, {Consumer: "emails", LongestPending: time.Second}}}}
	var body struct{ Backlogs json.RawMessage }
	require.NoError(t, json.Unmarshal(mustServe(t, n, http.MethodGet, "/v1/cluster", ""), &body))
	require.JSONEq(t, `[{"consumer": "payments", "longest_pending_ms": 3600000}]`, string(body.Backlogs))
}
