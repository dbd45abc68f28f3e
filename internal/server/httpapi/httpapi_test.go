package httpapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const maxRequests = budget.MaxHTTPRequests

// stubNode is a Node that returns fixed responses.
type stubNode struct {
	checks        []service.Check
	leads         bool
	stuck         error
	stats         service.Stats
	consumers     service.ConsumerStats
	response      *kvoncev1.Response
	metricsClosed bool // whether metrics require authentication
}

func (f stubNode) Checks() []service.Check { return f.checks }
func (f stubNode) Live() error             { return f.stuck }
func (f stubNode) Stats() service.Stats    { return f.stats }
func (f stubNode) MetricsClosed() bool     { return f.metricsClosed }
func (f stubNode) MaxPayloadBytes() uint64 { return 100 }
func (f stubNode) MaxRequestBytes() uint64 { return 1000 }
func (f stubNode) LeaderCheck() service.Check {
	return service.Check{Name: "leading", OK: f.leads}
}
func (f stubNode) ConsumerStats(context.Context) service.ConsumerStats {
	return f.consumers
}
func (f stubNode) Describe() *kvoncev1.StatusResponse {
	return &kvoncev1.StatusResponse{Role: "starting", ClusterName: "prod"}
}
func (f stubNode) ListClients(context.Context, *kvoncev1.ListClientsRequest) (*kvoncev1.ListClientsResponse, error) {
	if f.response != nil {
		return nil, status.Error(codes.Unavailable, f.response.GetMessage())
	}
	return &kvoncev1.ListClientsResponse{Clients: []*kvoncev1.ClientInfo{{Id: 7}}, More: true}, nil
}
func (f stubNode) Waiting(context.Context, int) []service.Waiting {
	return []service.Waiting{{Consumer: "payments", Message: "\xff", Reason: "conflict"}}
}
func (f stubNode) Survey(context.Context, *kvoncev1.StatusResponse) []*kvoncev1.StatusResponse {
	return []*kvoncev1.StatusResponse{{NodeId: "n1", Role: "leader", Duplicates: 7,
		Writes: &kvoncev1.Times{AtMost: []*kvoncev1.TimeBound{{Seconds: 0.5}}}}, {NodeId: "n2"}}
}
func (f stubNode) CheckPermission(context.Context, access.Permission, string) *kvoncev1.Response {
	if c := f.response.GetCode(); c == kvoncev1.Code_UNAUTHENTICATED || c == kvoncev1.Code_NOT_ALLOWED {
		return f.response
	}
	return nil
}

func (f stubNode) WhoAmI(context.Context, string) (string, *kvoncev1.Response) {
	return "alice", f.response
}

func (stubNode) DataGrants(string) []access.Grant {
	return []access.Grant{{Permission: access.Read, Space: access.Keys, Name: "shop/", Beginning: true}}
}

func (f stubNode) Call(context.Context, *kvoncev1.Request) *kvoncev1.Response {
	return f.response
}
func (f stubNode) CallRegistered(context.Context, *kvoncev1.Hello, *kvoncev1.Request) *kvoncev1.Response {
	return f.response
}
func (f stubNode) Process(context.Context, *kvoncev1.ProcessKeyedRequest) *kvoncev1.Response {
	return f.response
}
func (f stubNode) SaveSnapshot(_ context.Context, _ *kvoncev1.SaveSnapshotRequest, w io.Writer) error {
	if f.response != nil {
		return status.Error(codes.Unavailable, f.response.GetMessage())
	}
	_, err := io.WriteString(w, "a backup")
	return err
}

func (f stubNode) RequiresTLS() bool { return false }
func (f stubNode) Watch(_ context.Context, _ *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error {
	return send(&kvoncev1.WatchResponse{Incarnation: []byte{0xc1}, Error: f.response})
}

func httpGet(t *testing.T, n Node, path string) (int, string) {
	t.Helper()
	w := httptest.NewRecorder()
	NewServer(n, prometheus.NewRegistry()).Handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w.Code, w.Body.String()
}

func TestMetricsRequireAuthenticationOnlyIfConfigured(t *testing.T) {
	rejection := &kvoncev1.Response{Code: kvoncev1.Code_UNAUTHENTICATED}
	for _, x := range []struct {
		node stubNode
		path string
		want int
	}{
		{stubNode{response: rejection}, "/metrics", http.StatusOK},
		{stubNode{response: rejection, metricsClosed: true}, "/metrics", http.StatusUnauthorized},
		{stubNode{response: rejection, metricsClosed: true}, "/readyz", http.StatusOK},
		{stubNode{metricsClosed: true}, "/metrics", http.StatusOK},
	} {
		code, _ := httpGet(t, x.node, x.path)
		require.Equal(t, x.want, code, "%+v", x)
	}
}

func TestReadyzListsFailedChecks(t *testing.T) {
	bad := stubNode{checks: []service.Check{{Name: "started", OK: true}, {Name: "leader", Detail: "none"}}}
	code, body := httpGet(t, bad, "/readyz")
	require.Equal(t, http.StatusServiceUnavailable, code)
	require.Equal(t, "[-] leader: none\n", body)
	good := stubNode{checks: []service.Check{{Name: "started", OK: true}}}
	code, body = httpGet(t, good, "/readyz?verbose")
	require.Equal(t, http.StatusOK, code)
	require.Equal(t, "[+] started: \nok\n", body)
	code, _ = httpGet(t, bad, "/livez")
	require.Equal(t, http.StatusOK, code)
}

func TestLeaderzPassesOnlyOnAReadyLeader(t *testing.T) {
	unready := []service.Check{{Name: "raft"}}
	for _, x := range []struct {
		node stubNode
		want int
	}{
		{stubNode{leads: true}, http.StatusOK},
		{stubNode{}, http.StatusServiceUnavailable},
		{stubNode{leads: true, checks: unready}, http.StatusServiceUnavailable},
	} {
		code, _ := httpGet(t, x.node, "/leaderz")
		require.Equal(t, x.want, code, "%+v", x.node)
		require.NotNil(t, loadOpenAPI(t).Paths.Value("/leaderz").Get.Responses.Status(code))
	}
}

func TestLivezFailsWhileRaftIsStuck(t *testing.T) {
	code, body := httpGet(t, stubNode{stuck: errors.New("no progress")}, "/livez")
	require.Equal(t, http.StatusServiceUnavailable, code)
	require.Equal(t, "no progress\n", body)
}

func TestMetricsReportNodeStats(t *testing.T) {
	code, body := httpGet(t, stubNode{stats: service.Stats{Started: true, Version: "v9", Stats: replica.Stats{Leader: true}, Replayed: 7}}, "/metrics")
	require.Equal(t, http.StatusOK, code)
	require.Contains(t, body, "kvonce_replayed_total 7\n")
	require.Contains(t, body, "kvonce_leader 1\n")
	require.Contains(t, body, `kvonce_build_info{goversion="`+runtime.Version()+`",version="v9"} 1`)
	require.Contains(t, body, "kvonce_plain_text_exposed 0\n")
	_, body = httpGet(t, stubNode{stats: service.Stats{PlainTextExposed: true}}, "/metrics")
	require.Contains(t, body, "kvonce_plain_text_exposed 1\n")
	require.Contains(t, body, "kvonce_open_to_all 0\n")
	_, body = httpGet(t, stubNode{stats: service.Stats{Started: true, OpenToAll: true}}, "/metrics")
	require.Contains(t, body, "kvonce_open_to_all 1\n")
	code, _ = httpGet(t, stubNode{}, "/other")
	require.Equal(t, http.StatusNotFound, code)
}

// Metric names and help texts pass the Prometheus linter.
func TestMetricsPassPrometheusLint(t *testing.T) {
	problems, err := testutil.CollectAndLint(collector{stubNode{}})
	require.NoError(t, err)
	require.Empty(t, problems)
}

// The Raft library uses camelCase metric names. They are served unchanged by default, and in
// snake_case on request.
func TestRaftMetricsCanBeServedInSnakeCase(t *testing.T) {
	r := prometheus.NewRegistry()
	calls := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "kvonce_raft_net_getRPCType", Help: "calls"}, []string{"rpcType"})
	r.MustRegister(calls)
	calls.WithLabelValues("AppendEntries").Inc()
	h := NewServer(stubNode{}, r).Handler
	get := func(path string) (int, string) {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		return w.Code, w.Body.String()
	}
	_, renamed := get("/metrics?names=snake_case")
	require.Contains(t, renamed, "\n"+`kvonce_raft_net_get_rpc_type_total{rpc_type="AppendEntries"} 1`+"\n")
	problems, err := promlint.New(strings.NewReader(renamed)).Lint()
	require.NoError(t, err)
	require.Empty(t, problems)
	_, original := get("/metrics")
	require.Contains(t, original, "\n"+`kvonce_raft_net_getRPCType{rpcType="AppendEntries"} 1`+"\n")
	code, message := get("/metrics?names=new")
	require.Equal(t, http.StatusBadRequest, code)
	require.Contains(t, message, "snake_case")
}

// blockingNode is a Node whose Call blocks until release is closed.
type blockingNode struct {
	stubNode
	called, release chan struct{}
}

func (w blockingNode) Call(context.Context, *kvoncev1.Request) *kvoncev1.Response {
	w.called <- struct{}{}
	<-w.release
	return &kvoncev1.Response{Code: kvoncev1.Code_NOT_READY}
}

func TestHealthChecksRespondWhileAPIIsSaturated(t *testing.T) {
	n := blockingNode{called: make(chan struct{}), release: make(chan struct{})}
	h := NewServer(n, prometheus.NewRegistry()).Handler
	get := func(path string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		return w
	}
	ended := make(chan int, maxRequests)
	for range maxRequests {
		go func() { ended <- get("/v1/kv/k").Code }()
		<-n.called
	}
	rejected := get("/v1/kv/k")
	require.Equal(t, http.StatusServiceUnavailable, rejected.Code)
	require.Contains(t, rejected.Body.String(), `"BUSY"`)
	for _, path := range []string{"/livez", "/readyz", "/metrics"} {
		require.Equal(t, http.StatusOK, get(path).Code, path)
	}
	close(n.release)
	for range maxRequests {
		require.Equal(t, http.StatusServiceUnavailable, <-ended)
	}
	go func() { <-n.called }()
	require.Contains(t, get("/v1/kv/k").Body.String(), `"NOT_READY"`, "the slots were released")
}

// failingBackupNode is a Node whose backup fails partway through.
type failingBackupNode struct{ stubNode }

func (failingBackupNode) SaveSnapshot(_ context.Context, _ *kvoncev1.SaveSnapshotRequest, w io.Writer) error {
	_, _ = w.Write(make([]byte, 1<<20))
	return errors.New("the disk is gone")
}

func TestFailedBackupDownloadIsAborted(t *testing.T) {
	server := httptest.NewServer(NewServer(failingBackupNode{}, prometheus.NewRegistry()).Handler)
	defer server.Close()
	r, err := http.Get(server.URL + "/v1/snapshot")
	require.NoError(t, err)
	defer r.Body.Close()
	_, err = io.ReadAll(r.Body)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}
