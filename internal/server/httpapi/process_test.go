package httpapi

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/problem"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

// noRedirectClient does not follow redirects, because a different path would address a different
// key.
var noRedirectClient = &http.Client{Timeout: time.Minute, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

// exchange sends a request and returns the response and its body. The headers argument has one
// header per line.
func exchange(method, target, headers, body string) (*http.Response, string, error) {
	r, err := http.NewRequest(method, target, strings.NewReader(body))
	if err != nil {
		return nil, "", err
	}
	for line := range strings.Lines(headers) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		r.Header.Set(name, value)
	}
	out, err := noRedirectClient.Do(r)
	if err != nil {
		return nil, "", err
	}
	defer func() { _ = out.Body.Close() }()
	b, err := io.ReadAll(out.Body)
	return out, string(b), err
}

// exchangeWithRetry sends a request. If the request is safe to retry, it is retried while the
// cluster has no leader. On a heavily loaded machine, the leader can change at any time.
func exchangeWithRetry(t *testing.T, method, target, headers, body string) (*http.Response, string) {
	t.Helper()
	safe := method == http.MethodGet || strings.Contains(headers, "Idempotency-Key")
	for end := time.Now().Add(clustertest.ReadyTimeout); ; <-time.After(20 * time.Millisecond) {
		out, responseBody, err := exchange(method, target, headers, body)
		require.NoError(t, err)
		retryable := out.StatusCode == http.StatusServiceUnavailable || (safe && out.StatusCode == http.StatusGatewayTimeout)
		if !retryable || time.Now().After(end) {
			return out, responseBody
		}
	}
}

// Each request goes to a different node than the previous one.
func TestAnyNodeServesReadsAndWrites(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, localcluster.Config{})
	nodes := c.Nodes()
	tag := ""
	for i, e := range []struct {
		method, target, headers, body string
		status                        int
		want                          string
	}{
		{"GET", "/v1/kv/a", "", "", 404, `"code":"NOT_FOUND","outcome":"not_applied"`},
		{"PUT", "/v1/kv/a", "", "ol\xe1\x00\n", 201, ""},
		{"GET", "/v1/kv/a", "", "", 200, "ol\xe1\x00\n"},
		{"GET", "/v1/kv/a", "Accept: application/json", "", 200, `"value_base64":"b2zhAAo="`},
		// TAG is the ETag of the JSON representation.
		{"GET", "/v1/kv/a", "If-None-Match: TAG", "", 200, "ol\xe1\x00\n"},
		{"GET", "/v1/kv/a", "If-None-Match: TAG", "", 304, ""},
		{"PUT", "/v1/kv/a", "If-None-Match: *", "b", 412, `"code":"COMPARE_FAILED","outcome":"not_applied"`},
		{"PUT", "/v1/kv/a", "If-Match: TAG", "b", 204, ""},
		{"PUT", "/v1/kv/a?prev", "If-Match: \"1\", TAG", "c", 200, "b"},
		{"DELETE", "/v1/kv/a", `If-Match: "1"`, "", 412, "COMPARE_FAILED"},
		{"DELETE", "/v1/kv/a?prev", "", "", 200, "c"},
		{"DELETE", "/v1/kv/a", "", "", 204, ""},
		{"PUT", "/v1/kv/t?ttl=1h", "", "x", 201, ""},
		{"GET", "/v1/kv/t", "", "", 200, "x"},
		{"PUT", "/v1/kv/" + strings.Repeat("k", 5000), "", "x", 413, `"limit":4096`},
		{"PUT", "/v1/kv/a", "", strings.Repeat("v", 1<<20+1), 413, `"VALUE_TOO_LARGE"`},
		{"PUT", "/v1/kv/a", "", strings.Repeat("v", 2<<20), 413, `"REQUEST_TOO_LARGE"`},
		{"POST", "/v1/incr/n", "", "", 400, `"IDEMPOTENCY_KEY_REQUIRED"`},
		{"GET", "/v1/status", "", "", 200, `"ready":true`},
		{"GET", "/v1/openapi.json", "", "", 200, `"3.1.0"`},
	} {
		target := "http://" + nodes[i%len(nodes)].HTTPAddress() + e.target
		headers := strings.ReplaceAll(e.headers, "TAG", tag)
		if e.method == "PUT" || e.method == "DELETE" {
			headers = fmt.Sprintf("Idempotency-Key: row-%d\n", i) + headers // makes the write safe to retry
		}
		out, body := exchangeWithRetry(t, e.method, target, headers, e.body)
		require.Equal(t, e.status, out.StatusCode, "%s %.60s: %s", e.method, e.target, body)
		require.Contains(t, body, e.want)
		if out.Header.Get("ETag") != "" {
			tag = out.Header.Get("ETag")
		}
	}
	testAge(t, "http://"+nodes[0].HTTPAddress()+"/v1/kv/t")
	testUnkeyed(t, "http://"+nodes[2].HTTPAddress()+"/v1/kv/unkeyed/")
	testPaths(t, nodes)
	testIdentity(t, nodes)
	testPages(t, "http://"+nodes[1].HTTPAddress())
}

// testAge checks the Age header of a serializable read. A linearizable read comes first, so that
// the node knows the age of its state.
func testAge(t *testing.T, target string) {
	for _, query := range []string{"", "?consistency=serializable&max_age=1m"} {
		out, body := exchangeWithRetry(t, "GET", target+query, "", "")
		require.Equal(t, "x", body)
		require.NotEmpty(t, out.Header.Get("Kvonce-Ttl-Ms"))
		require.Equal(t, query != "", out.Header.Get("Age") != "")
	}
}

// testUnkeyed writes without an Idempotency-Key. If the leader changes, the outcome of such a write
// stays unknown, so the test tries again with a different key.
func testUnkeyed(t *testing.T, target string) {
	for i := 0; ; i++ {
		out, body := exchangeWithRetry(t, "PUT", target+fmt.Sprint(i), "", "x")
		if out.StatusCode != http.StatusGatewayTimeout {
			require.Equal(t, http.StatusCreated, out.StatusCode, body)
			require.NotEmpty(t, out.Header.Get("Kvonce-Index"))
			return
		}
	}
}

// testPaths checks that keys remain distinct even if path normalization would make them equal.
func testPaths(t *testing.T, nodes []*localcluster.Node) {
	paths := []string{"p/a//b", "p/a/b", "p/a/../b", "p/b", "p/./b", "p/a/b/", "p/%00%FF", "p/+", "p/%20", "p/%2500", "p/..", "p/%3F"}
	for i, p := range paths {
		out, body := exchangeWithRetry(t, "PUT", "http://"+nodes[i%3].HTTPAddress()+"/v1/kv/"+p, fmt.Sprintf("Idempotency-Key: path-%d", i), p)
		require.Equal(t, http.StatusCreated, out.StatusCode, "%s: %s", p, body)
	}
	for i, p := range paths {
		for _, spelled := range []string{p, strings.ReplaceAll(p, "/", "%2F")} {
			_, body := exchangeWithRetry(t, "GET", "http://"+nodes[(i+1)%3].HTTPAddress()+"/v1/kv/"+spelled, "", "")
			require.Equal(t, p, body)
		}
	}
	out, _ := exchangeWithRetry(t, "GET", "http://"+nodes[0].HTTPAddress()+"//v1/kv/p/a//b", "", "")
	require.Equal(t, http.StatusNotFound, out.StatusCode, "the request must not be redirected")
}

// testIdentity sends requests with the same Idempotency-Key to each node in turn. A difference that
// changes the effect makes a request distinct, but a difference in encoding does not.
func testIdentity(t *testing.T, nodes []*localcluster.Node) {
	require.Eventually(t, func() bool {
		_, body := exchangeWithRetry(t, "GET", "http://"+nodes[0].HTTPAddress()+"/v1/status", "", "")
		var status struct {
			FeatureLevel int `json:"feature_level"`
		}
		return json.Unmarshal([]byte(body), &status) == nil && status.FeatureLevel > 1
	}, clustertest.ReadyTimeout, 20*time.Millisecond)
	for i, e := range []struct {
		operation, headers, body string
		status                   int
		replayed, want           string
	}{
		{"PUT /v1/kv/i/x|y", "If-None-Match: *", "v", 201, "", ""},
		{"PUT /v1/kv/i/x|y", "", "v", 422, "", `"outcome":"refused"`},
		{"PUT /v1/kv/i%2Fx%7cy", "If-None-Match: *", "v", 201, "true", ""},
		{"POST /v1/txn", "", `{"then":[{"increment":{"key":"i/n","by":1}}]}`, 200, "", `"number":1`},
		{"POST /v1/txn", "", `{"then": [{"increment": {"by": 1, "key": "i/n"}}]}`, 200, "true", `"number":1`},
		{"POST /v1/txn", "", `{"then":[{"increment":{"key":"i/n","by":2}}]}`, 422, "", `"outcome":"refused"`},
	} {
		method, target, _ := strings.Cut(e.operation, " ")
		out, body := exchangeWithRetry(t, method, "http://"+nodes[i%3].HTTPAddress()+target, "Idempotency-Key: identity\n"+e.headers, e.body)
		require.Equal(t, []any{e.status, e.replayed}, []any{out.StatusCode, out.Header.Get("Idempotent-Replayed")}, "%d %s", i, body)
		require.Contains(t, body, e.want)
	}
}

// testPages checks pagination by following each page's link to the next page.
func testPages(t *testing.T, node string) {
	var keys []string
	pages := 0
	for next := "/v1/kv?prefix=p%2F&limit=5"; next != ""; pages++ {
		out, body := exchangeWithRetry(t, "GET", node+next, "", "")
		require.Equal(t, http.StatusOK, out.StatusCode, body)
		var page struct {
			Keys []struct{ Key, Value string }
			Next string
		}
		require.NoError(t, json.Unmarshal([]byte(body), &page))
		for _, k := range page.Keys {
			keys = append(keys, k.Key)
		}
		next = page.Next
	}
	require.Len(t, keys, 12)
	require.IsIncreasing(t, keys)
	require.Equal(t, 3, pages)
}

// outcomeTracker records the outcome that clients received for each written key.
type outcomeTracker struct {
	mu       sync.Mutex
	outcomes map[string]string
	applied  atomic.Int64
}

// write creates new keys through one node until ctx is cancelled.
func (w *outcomeTracker) write(ctx context.Context, node, name string) {
	for i := 0; ctx.Err() == nil; i++ {
		key := fmt.Sprintf("%s-%d", name, i)
		outcome := put("http://" + node + "/v1/kv/" + key)
		w.mu.Lock()
		w.outcomes[key] = outcome
		w.mu.Unlock()
		if outcome == "applied" {
			w.applied.Add(1)
			continue
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// put creates a key and returns the outcome.
func put(target string) string {
	out, body, err := exchange("PUT", target, "", "v")
	switch {
	case err != nil:
		return "unknown"
	case out.StatusCode == http.StatusCreated:
		return "applied"
	}
	var p problem.Details
	if err := json.Unmarshal([]byte(body), &p); err != nil {
		return err.Error()
	}
	return p.Outcome
}

// G2, G4: while leaders are being killed, every key whose write was reported as applied must exist,
// and every key whose write was reported as not applied must be absent.
func TestG4OutcomesAreAccurateWhileLeadersAreKilled(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{RestartDelay: 200 * time.Millisecond})
	w := outcomeTracker{outcomes: map[string]string{}}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var writers sync.WaitGroup
	for i := range 12 {
		writers.Go(func() { w.write(ctx, c.Nodes()[i%3].HTTPAddress(), fmt.Sprint(i)) })
	}
	waitForProgress := func() {
		before := w.applied.Load()
		require.Eventually(t, func() bool { return w.applied.Load() > before+100 }, clustertest.ReadyTimeout, 10*time.Millisecond)
	}
	waitForProgress()
	for range 3 {
		_, err := c.KillLeader(ctx)
		require.NoError(t, err)
		waitForProgress()
	}
	cancel()
	writers.Wait()
	clustertest.WaitReady(t, c)
	count := map[string]int{}
	for key, outcome := range w.outcomes {
		count[outcome]++
		out, body := exchangeWithRetry(t, "GET", "http://"+c.Nodes()[count[outcome]%3].HTTPAddress()+"/v1/kv/"+key, "", "")
		actual := map[int]string{http.StatusOK: "applied", http.StatusNotFound: "not_applied"}[out.StatusCode]
		require.NotEmpty(t, actual, body)
		require.Contains(t, []string{actual, "unknown"}, outcome, key)
	}
	t.Log(count)
	require.Positive(t, count["not_applied"], "some writes must have been rejected")
}
