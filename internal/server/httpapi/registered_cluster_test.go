package httpapi

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// httpClient is a registered client that leaves every decision about retries to its test.
type httpClient struct {
	t                   testing.TB
	node                http.Handler
	secret, token       string
	clusterID, clientID string
	first               int
}

func handlerOf(s *service.Service) http.Handler {
	return NewServer(s, prometheus.NewRegistry()).Handler
}

// proxyTo returns a handler that sends its requests to a running node.
func proxyTo(n *localcluster.Node) http.Handler {
	return &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: n.HTTPAddress()}) }}
}

func newHTTPClient(t testing.TB, node http.Handler) httpClient {
	return httpClient{t: t, node: node, secret: hex.EncodeToString([]byte(rand.Text()[:16])), first: 1}
}

func (c httpClient) registered(query string) httpClient {
	c.t.Helper()
	w := c.send("POST /v1/clients/register?"+query, "")
	require.Equal(c.t, http.StatusOK, w.Code, w.Body.String())
	var out struct {
		ClusterID string `json:"cluster_id"`
		ClientID  string `json:"client_id"`
	}
	require.NoError(c.t, json.Unmarshal(w.Body.Bytes(), &out))
	c.clusterID, c.clientID = out.ClusterID, out.ClientID
	return c
}

func (c httpClient) at(m *memcluster.Node) httpClient {
	c.node = handlerOf(m.Service)
	return c
}

func (c httpClient) send(route, body string) *httptest.ResponseRecorder {
	method, target, _ := strings.Cut(route, " ")
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, target, strings.NewReader(body))
	r.Header.Set(secretHeader, c.secret)
	if c.token != "" {
		r.Header.Set("Authorization", "Bearer "+c.token)
	}
	c.node.ServeHTTP(w, r)
	return w
}

// call adds the client's parameters to a route.
func (c httpClient) call(route, body string) *httptest.ResponseRecorder {
	separator := "?"
	if strings.Contains(route, "?") {
		separator = "&"
	}
	query := fmt.Sprintf("cluster_id=%s&client_id=%s&first_outstanding=%d", c.clusterID, c.clientID, c.first)
	return c.send(route+separator+query, body)
}

func (c httpClient) write(sequence int, route, body string) *httptest.ResponseRecorder {
	path, query, _ := strings.Cut(route, "?")
	return c.call(fmt.Sprintf("%s?sequence=%d&salt=%016x&%s", path, sequence, sequence, query), body)
}

// want checks a response against a summary: its status, its code and outcome if it is an error,
// "final" if it resolves a sequence number, and "replayed" if it was stored. It returns the body.
func (c httpClient) want(summary string, w *httptest.ResponseRecorder) string {
	c.t.Helper()
	got := fmt.Sprint(w.Code)
	if w.Code >= http.StatusBadRequest {
		var p problem.Details
		require.NoError(c.t, json.Unmarshal(w.Body.Bytes(), &p))
		got += " " + p.Code + " " + p.Outcome
	}
	if w.Header().Get("Kvonce-Index") != "" {
		got += " final"
	}
	if w.Header().Get("Idempotent-Replayed") != "" {
		got += " replayed"
	}
	require.Equal(c.t, summary, got, w.Body.String())
	require.NotContains(c.t, w.Body.String(), c.secret)
	return w.Body.String()
}

// withClient runs a test on three nodes, with a client that is not yet registered and uses a
// follower.
func withClient(t *testing.T, test func(t *testing.T, cluster *memcluster.Cluster, c httpClient)) {
	memcluster.Run(t, 3, nil, func(t *testing.T, cluster *memcluster.Cluster) {
		c := newHTTPClient(t, nil).at(cluster.Others(cluster.Leader())[0])
		cluster.WaitRecords()
		test(t, cluster, c)
	})
}

const incr = "POST /v1/incr/n"

func TestG1SequencedWritesRunOnceThroughAnyNode(t *testing.T) {
	withClient(t, func(t *testing.T, cluster *memcluster.Cluster, c httpClient) {
		leader := cluster.Leader()
		c = c.registered("name=app")
		require.Contains(t, c.want("200 replayed", c.send("POST /v1/clients/register?name=app", "")), `"client_id":"`+c.clientID+`"`)

		require.Equal(t, "1", c.want("200 final", c.write(2, incr, "")), "requests may arrive out of order")
		require.Equal(t, "2", c.want("200 final", c.at(leader).write(1, incr, "")))
		require.Equal(t, "1", c.want("200 final replayed", c.at(leader).write(2, incr, "")))
		c.want("422 SEQUENCE_REUSED unknown final", c.write(2, incr+"?by=2", ""))
		c.want("503 WINDOW_EXCEEDED refused", c.write(5000, incr, ""))
		require.Equal(t, "2", c.want("200 final replayed", c.write(1, incr+"?cancel", "")))
		c.want("409 CANCELLED not_applied final", c.write(3, incr+"?cancel", ""))
		c.want("409 CANCELLED not_applied final replayed", c.write(3, incr, ""))
		c.want("409 BELOW_MIN not_applied final", c.write(4, incr+"?min=9", ""))
		c.want("409 BELOW_MIN not_applied final replayed", c.write(4, incr+"?min=9", ""))
		require.Zero(t, leader.View().Inbox().Bytes(), "sequenced writes leave nothing in the inbox")
		const process = "POST /v1/inbox/process/mail/m1"
		c.want("200 final", c.write(5, process, "{}"))
		require.Contains(t, c.want("200 final replayed", c.write(5, process, "{}")), `"status":"processed"`)

		acknowledged := c
		acknowledged.first = 6
		c.want("400 INVALID refused", acknowledged.write(0, incr, ""))
		c.want("200", acknowledged.call("POST /v1/clients/keepalive", ""))
		require.Zero(t, leader.View().Registry().Responses())
		c.want("409 STALE_SEQUENCE unknown final", c.at(leader).write(1, incr, ""))

		foreign := c
		foreign.clusterID = strings.Repeat("ab", 16)
		c.want("503 WRONG_CLUSTER refused", foreign.write(6, incr, ""))
		c.want("200", acknowledged.call("POST /v1/clients/close", ""))
		c.want("410 UNKNOWN_CLIENT unknown final", c.write(6, incr, ""))
		require.Equal(t, "2", memcluster.Value(t, leader, "n"))

		ordered := newHTTPClient(t, c.node).registered("ordered")
		c.want("503 OUT_OF_ORDER refused", ordered.write(2, incr, ""))
		c.want("200 final", ordered.write(1, incr, ""))
		c.want("200 final", ordered.write(2, incr, ""))
	})
}

func TestSequencedWritesSurviveTheLossOfTheLeader(t *testing.T) {
	withClient(t, func(t *testing.T, cluster *memcluster.Cluster, c httpClient) {
		leader := cluster.Leader()
		followers := cluster.Others(leader)
		c = c.registered("")
		c.want("200 final", c.write(1, incr, ""))
		cluster.Crash(leader)
		require.Equal(t, "2", c.want("200 final", c.write(2, incr, "")), "the node retries until there is a new leader")

		cluster.Applied(followers[0], cluster.Leader(followers...))
		cluster.Crash(followers[1])
		time.Sleep(5 * time.Second)
		require.Equal(t, "2", c.want("200 final replayed", c.write(2, incr, "")), "a replay needs no leader")
		c.want("503 NOT_READY refused", c.write(3, incr, ""))
		c.want("503 NOT_READY refused", c.call("POST /v1/clients/keepalive", ""))
	})
}

func TestEphemeralKeysAndLocksOverHTTP(t *testing.T) {
	withClient(t, func(t *testing.T, cluster *memcluster.Cluster, c httpClient) {
		const txn, join = "POST /v1/txn", `{"then":[{"join_lock":{"name":"job"}}]}`
		holder, waiter := c.registered("ttl=5s"), newHTTPClient(t, c.node).registered("ttl=1m")
		enqueue := func(c httpClient) (key string, ahead []string) {
			var out struct {
				Ops []struct {
					Key   string
					Ahead []string
				}
			}
			require.NoError(t, json.Unmarshal([]byte(c.want("200 final", c.write(1, txn, join))), &out))
			return out.Ops[0].Key, out.Ops[0].Ahead
		}
		fenced := func(key string) string {
			return `{"then":[{"check_lock":{"key":"` + key + `"}},{"put":{"key":"owner","value":"` + key + `","ephemeral":true}}]}`
		}
		first, ahead := enqueue(holder)
		require.Equal(t, []string{}, ahead)
		second, ahead := enqueue(waiter)
		require.Equal(t, []string{first}, ahead)
		c.want("409 LOCK_HELD not_applied final", waiter.write(2, txn, `{"then":[{"join_lock":{"name":"job","no_wait":true}}]}`))
		c.want("409 LOCK_LOST not_applied final", waiter.write(3, txn, fenced(second)))
		c.want("200 final", holder.write(2, txn, fenced(first)))
		c.want("201 final", holder.write(3, "PUT /v1/kv/alive?ephemeral", "yes"))
		c.want("400 INVALID_ARGUMENT refused", holder.write(4, "PUT /v1/kv/alive?ephemeral&ttl=1s", "yes"))

		time.Sleep(3 * time.Second)
		c.want("200", holder.call("POST /v1/clients/keepalive", ""))
		time.Sleep(3 * time.Second)
		require.Equal(t, "yes", memcluster.Value(t, cluster.Leader(), "alive"))
		time.Sleep(3 * time.Second)
		require.Empty(t, memcluster.Value(t, cluster.Leader(), "alive"))
		c.want("410 CLIENT_EXPIRED applied final", holder.write(2, txn, fenced(first)))
		c.want("410 CLIENT_EXPIRED not_applied final", holder.write(5, txn, fenced(first)))

		c.want("200 final", waiter.write(4, txn, fenced(second)))
		require.Equal(t, second, memcluster.Value(t, cluster.Leader(), "owner"))
		c.want("200", waiter.call("POST /v1/clients/close", ""))
		require.Empty(t, memcluster.Value(t, cluster.Leader(), "owner"))
	})
}

// changeAccess applies changes in the protobuf text format, as a local administrator.
func changeAccess(t *testing.T, cluster *memcluster.Cluster, changes string) {
	r := &kvoncev1.Request{}
	require.NoError(t, prototext.Unmarshal([]byte("unregistered {change_access {"+changes+"}}"), r))
	out := cluster.Leader().Do(transport.Caller{Credentials: access.Credentials{Local: true}}, r)
	require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
	for _, m := range cluster.Nodes {
		cluster.Applied(m, cluster.Leader())
	}
}

func tokenHash(token string) string {
	var text strings.Builder
	for _, b := range []byte(access.HashOf(token)) {
		fmt.Fprintf(&text, `\x%02x`, b)
	}
	return `"` + text.String() + `"`
}

func TestRegistrationBelongsToItsUser(t *testing.T) {
	withClient(t, func(t *testing.T, cluster *memcluster.Cluster, c httpClient) {
		changeAccess(t, cluster, `changes {set_role {name: "admin" grants {right: ADMINISTER}}}
			changes {set_role {name: "counter" grants {right: WRITE space: KEYS name: "n"}}}
			changes {set_user {name: "root" roles: "admin"}} changes {add_token {user: "root" hash: `+tokenHash("root")+`}}
			changes {set_user {name: "ana" roles: "counter"}} changes {add_token {user: "ana" hash: `+tokenHash("old")+`}}
			changes {add_token {user: "ana" hash: `+tokenHash("new")+`}} changes {enable: true}`)
		c.want("401 UNAUTHENTICATED refused", c.send("POST /v1/clients/register", ""))
		c.token = "old"
		c = c.registered("")
		c.want("200 final", c.write(1, incr, ""))
		c.want("403 NOT_ALLOWED refused", c.write(2, "POST /v1/incr/other", ""))

		otherUser, otherSecret := c, c
		otherUser.token, otherSecret.secret = "root", someSecret
		for _, other := range []httpClient{otherUser, otherSecret} {
			c.want("403 WRONG_SECRET refused", other.write(1, incr, ""))
			c.want("403 WRONG_SECRET refused", other.call("POST /v1/clients/close", ""))
		}

		changeAccess(t, cluster, "changes {remove_token: "+tokenHash("old")+"}")
		c.want("401 UNAUTHENTICATED refused", c.write(1, incr, ""))
		c.want("401 UNAUTHENTICATED refused", c.call("POST /v1/clients/keepalive", ""))
		c.token = "new"
		require.Equal(t, "1", c.want("200 final replayed", c.write(1, incr, "")))

		// The leader charges a forwarded registration to the same bucket as one over gRPC.
		for later := time.Now().Add(time.Hour); cluster.Leader().Service.Budgets().RegistrationRate.Allow("user ana", later); {
		}
		again := newHTTPClient(t, c.node)
		again.token = "new"
		c.want("503 BUSY refused", again.send("POST /v1/clients/register", ""))
		c.want("503 BUSY refused", again.at(cluster.Leader()).send("POST /v1/clients/register", ""))
		again.token = "root"
		again.registered("")
	})
}

func TestFullDiskResolvesSequencedWrites(t *testing.T) {
	memcluster.Run(t, 1, nil, func(t *testing.T, cluster *memcluster.Cluster) {
		leader := cluster.Leader()
		c := newHTTPClient(t, handlerOf(leader.Service)).registered("ordered")
		c.want("200 final", c.write(1, incr, ""))

		s := service.New(service.Identity{ID: leader.ID, Disk: func() (free, total uint64) { return 1 << 20, 10 << 30 }}, nil)
		s.Start(leader.Replica, nil)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go s.WatchUsage(ctx)
		time.Sleep(10 * time.Second)
		full := c
		full.node = handlerOf(s)
		c.want("200 final replayed", full.write(1, incr, ""))
		c.want("507 KEY_SPACE_FULL not_applied final", full.write(2, incr, ""))
		c.want("204 final", full.write(3, "DELETE /v1/kv/n", ""))
		c.want("409 CANCELLED not_applied final replayed", c.write(2, incr, ""))
	})
}
