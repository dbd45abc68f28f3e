package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// G1, G3 over HTTP: a write with an Idempotency-Key can be retried through any node while leaders
// are killed. It takes effect once, and every retry gets the same response.
func TestG1RetriedKeyedWriteTakesEffectOnce(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{RestartDelay: 200 * time.Millisecond})
	var counted atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var writers sync.WaitGroup
	for i := range 12 {
		writers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				if !incrementAndReplay(t, c, i, fmt.Sprintf("%d-%d", i, n)) {
					return
				}
				counted.Add(1)
			}
		})
	}
	for range 4 {
		before := counted.Load()
		require.Eventually(t, func() bool { return counted.Load() > before+100 }, clustertest.ReadyTimeout, 10*time.Millisecond)
		_, err := c.KillLeader(ctx)
		require.NoError(t, err)
	}
	cancel()
	writers.Wait()
	clustertest.WaitReady(t, c)
	_, body := exchangeWithRetry(t, "GET", "http://"+c.Nodes()[0].HTTPAddress()+"/v1/kv/n", "", "")
	require.Equal(t, fmt.Sprint(counted.Load()), body)
	testFailuresAreReplayed(t, c.Nodes())
	testPython(t, c)
}

// incrementAndReplay increments a counter with an Idempotency-Key and retries through the next
// node. It reports whether the retry got the same response.
func incrementAndReplay(t *testing.T, c *localcluster.Cluster, node int, key string) bool {
	first, _ := incrementWithFailover(c, node, key)
	again, replayed := incrementWithFailover(c, node+1, key)
	if first != again || !replayed || !strings.HasPrefix(first, "200 OK") {
		t.Errorf("%s: %q, then %q, replayed: %v", key, first, again, replayed)
		return false
	}
	return true
}

// incrementWithFailover sends an increment to each node in turn until it gets a final response.
func incrementWithFailover(c *localcluster.Cluster, node int, key string) (response string, replayed bool) {
	for ; ; node++ {
		out, body, err := exchange("POST", "http://"+c.Nodes()[node%3].HTTPAddress()+"/v1/incr/n", "Idempotency-Key: "+key, "")
		if err == nil && out.StatusCode != http.StatusServiceUnavailable && out.StatusCode != http.StatusGatewayTimeout {
			return out.Status + " " + body, out.Header.Get("Idempotent-Replayed") == "true"
		}
		<-time.After(10 * time.Millisecond)
	}
}

// testFailuresAreReplayed checks that a retry of a failed request gets the same failure, even if
// the request would now succeed.
func testFailuresAreReplayed(t *testing.T, nodes []*localcluster.Node) {
	var first string
	for i, e := range []struct {
		method, target, headers, body string
		status                        int
		repeated                      bool
	}{
		{"PUT", "/v1/kv/text", "Idempotency-Key: text", "x", 201, false},
		{"POST", "/v1/incr/text", "Idempotency-Key: f", "", 409, false},
		// An Idempotency-Key is scoped to a method and route.
		{"PUT", "/v1/kv/text", "Idempotency-Key: f", "7", 204, false},
		{"POST", "/v1/incr/text", "Idempotency-Key: f", "", 409, true},
		{"POST", "/v1/incr/text?by=2", "Idempotency-Key: f", "", 422, false},
		{"POST", "/v1/incr/text", "Idempotency-Key: f", "", 409, true},
		{"PUT", "/v1/kv/text", "Idempotency-Key: f", "7", 204, true},
		{"DELETE", "/v1/kv/text", "Idempotency-Key: f\nIf-Match: \"1\"", "", 412, false},
		{"DELETE", "/v1/kv/text", "Idempotency-Key: f\nIf-Match: \"1\"", "", 412, true},
		{"PUT", "/v1/kv/text", "Idempotency-Key: g", strings.Repeat("v", 1<<20+1), 413, false},
		{"PUT", "/v1/kv/text", "Idempotency-Key: g", strings.Repeat("v", 1<<20+1), 413, true},
	} {
		out, body := exchangeWithRetry(t, e.method, "http://"+nodes[i%3].HTTPAddress()+e.target, e.headers, e.body)
		require.Equal(t, e.status, out.StatusCode, "%d %s", i, body)
		if e.repeated { // the response to a first attempt can also be a replay, if the node retried internally
			require.Equal(t, "true", out.Header.Get("Idempotent-Replayed"), "%d %s", i, body)
		}
		if e.status == http.StatusConflict {
			require.Contains(t, body, `"code":"NOT_A_NUMBER","outcome":"not_applied"`)
			first = cmp.Or(first, body)
			require.Equal(t, first, body)
		}
	}
}

// testPython runs the example Python consumer twice on the same messages, as if a queue had
// redelivered them to another process. The leader is killed between the runs.
func testPython(t *testing.T, c *localcluster.Cluster) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Run("python", func(t *testing.T) { t.Skip("python3 is not installed, so the Python example cannot run") })
		return
	}
	args := []string{"../../../examples/python/payments.py"}
	testcache.DependsOn(t, args[0])
	for _, n := range c.Nodes() {
		args = append(args, n.HTTPAddress())
	}
	for _, want := range []string{
		"receipt of order-9527/payment\nduplicate, receipt of order-9527/payment\nreceipt of olá\nCONFLICT\n",
		"duplicate, receipt of order-9527/payment\nduplicate, receipt of order-9527/payment\nduplicate, receipt of olá\nCONFLICT\n",
	} {
		cmd := exec.CommandContext(t.Context(), python, args...)
		cmd.Stdin = strings.NewReader("order-9527/payment 100 alice\norder-9527/payment 100 alice\nolá 5 alice\nolá 6 alice\n")
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		require.NoError(t, err, stderr.String())
		require.Equal(t, want, string(out))
		_, err = c.KillLeader(t.Context())
		require.NoError(t, err)
	}
	clustertest.WaitReady(t, c)
	testOperators(t, c.Nodes())
}

// testOperators uses the HTTP API to inspect and manage the records that the Python consumer left.
func testOperators(t *testing.T, nodes []*localcluster.Node) {
	for i, e := range []struct{ operation, body, want string }{
		{"GET /v1/kv/accounts/alice", "", "-105"},
		{"GET /v1/inbox/message/payments/order-9527/payment", "", `"state":"completed"`},
		{"GET /v1/inbox/messages/payments?state=completed&limit=1", "", `"next":"/v1/inbox/messages/payments?after=`},
		{"GET /v1/inbox/dead-letters/payments", "", `"count":2,`},
		{"GET /v1/inbox/dead-letters/payments/ol%C3%A1", "", `"payload":"6 alice"`},
		{"PUT /v1/inbox/consumer/payments", `{"retention_ms":1000,"redelivery_horizon_ms":2000}`, `"RETENTION_TOO_SHORT"`},
		{"PUT /v1/inbox/consumer/payments", `{"retention_ms":3600000}`, `"status":"changed"`},
		{"GET /v1/inbox/consumer/payments", "", `"retention_ms":3600000`},
		{"GET /v1/inbox/consumers", "", `"name":"payments"`},
		{"POST /v1/inbox/begin/bank/m", `{"owner":"w1","external":true,"span_ms":86400000}`, `"downstream_key":"kvonce-`},
		{"POST /v1/inbox/begin/bank/m", `{"owner":"w2","external":true,"span_ms":86400000}`, `"IN_PROGRESS"`},
		{"POST /v1/inbox/begin/bank/m", `{"owner":"w1","external":true,"span_ms":86400000}`, `"status":"granted"`},
		{"POST /v1/inbox/complete/bank/m", `{"fence":999999}`, `"FENCED"`},
		{"GET /v1/inbox/stats", "", `"dead_letters":1`},
	} {
		method, target, _ := strings.Cut(e.operation, " ")
		_, body := exchangeWithRetry(t, method, "http://"+nodes[i%3].HTTPAddress()+target, "", e.body)
		require.Contains(t, body, e.want, e.operation)
	}
}
