// Package httpapi serves a node's HTTP port: the API, the console, health checks and metrics.
package httpapi

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/propagation"

	"github.com/kvonce/kvonce/internal/server/console"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Node is the interface that the HTTP server requires of a node.
type Node interface {
	Checks() []service.Check
	// LeaderCheck passes only on the leader.
	LeaderCheck() service.Check
	// Live returns an error if the node needs a restart.
	Live() error
	Stats() service.Stats
	// ConsumerStats returns the per-consumer statistics that the caller may see.
	ConsumerStats(context.Context) service.ConsumerStats
	Describe() *kvoncev1.StatusResponse
	// Survey returns the status that each member reports. The self argument is this node's own
	// status. For a member that does not respond, only the ID is set.
	Survey(ctx context.Context, self *kvoncev1.StatusResponse) []*kvoncev1.StatusResponse
	// Waiting returns the messages that need an operator's attention, up to the given limit, if the
	// caller may see them.
	Waiting(ctx context.Context, limit int) []service.Waiting
	// ListClients returns a page of the client registry. Its errors are gRPC statuses.
	ListClients(context.Context, *kvoncev1.ListClientsRequest) (*kvoncev1.ListClientsResponse, error)
	// CheckPermission checks that the caller has the cluster-wide permission that the path
	// requires. It returns nil if the caller does, and an error response otherwise.
	CheckPermission(ctx context.Context, right access.Permission, path string) *kvoncev1.Response
	// WhoAmI returns the caller's user name, or an error response if authentication fails.
	WhoAmI(ctx context.Context, path string) (user string, denial *kvoncev1.Response)
	// DataGrants returns a user's permissions for keys and messages.
	DataGrants(user string) []access.Grant
	// MetricsClosed reports whether metrics require the monitor permission.
	MetricsClosed() bool
	// MaxRequestBytes returns the maximum size of a request body.
	MaxRequestBytes() uint64
	// MaxPayloadBytes returns the maximum number of bytes of a message body that a dead letter
	// stores.
	MaxPayloadBytes() uint64
	// Call executes a request from an unregistered caller, forwarding it to the leader if
	// necessary. A write is proposed at most once.
	Call(context.Context, *kvoncev1.Request) *kvoncev1.Response
	// CallRegistered executes a request of the client registry, forwarding it to the leader if
	// necessary. The hello identifies the client, and is nil for a registration.
	CallRegistered(context.Context, *kvoncev1.Hello, *kvoncev1.Request) *kvoncev1.Response
	// Process executes the transaction of a call exactly once per consumer and message key,
	// forwarding the call to the leader if necessary. A retry gets the first response. The
	// consumers that this method uses are in a separate namespace from those that users create.
	Process(context.Context, *kvoncev1.ProcessKeyedRequest) *kvoncev1.Response
	// SaveSnapshot writes a backup. If it fails before writing the first byte, the error is a gRPC
	// status.
	SaveSnapshot(context.Context, *kvoncev1.SaveSnapshotRequest, io.Writer) error
	transport.WatchServer
	// RequiresTLS reports whether the cluster rejects plaintext connections. This can change while
	// a stream is open.
	RequiresTLS() bool
}

// Option configures the server.
type Option func(*api)

// WithConnectionLimit specifies how many connections the listener accepts. One user's watches may
// use half of them, so that requests and health checks still get through.
func WithConnectionLimit(connections int) Option {
	return func(a *api) { a.pools.HTTPWatches.SetLimit(int64(connections / 2)) }
}

// These limits protect against slow clients and oversized requests. Once a request has been read,
// it may run for callTimeout. That timeout exceeds the time that a node takes to report an unknown
// outcome.
const (
	readHeaderTimeout = 5 * time.Second
	readTimeout       = 15 * time.Second
	callTimeout       = 12 * time.Second
	writeTimeout      = readTimeout + callTimeout + 15*time.Second
	// maxHeaderBytes is large enough for the longest possible key, percent-encoded.
	maxHeaderBytes = 256 << 10
)

// NewServer returns the server for the HTTP port. The metrics registry holds additional metrics to
// publish, such as those of the Raft library.
//
//   - / is the operator console.
//   - /livez reports whether the node is running, with status 503 if Raft is stuck.
//   - /readyz reports whether the node can serve requests, with status 503 if not; ?verbose lists
//     the checks.
//   - /leaderz is like /readyz, but also fails on every node other than the leader.
//   - /metrics uses the Prometheus text format; ?names=snake_case selects names that pass the
//     Prometheus linter.
//   - /v1/ is the API, which /v1/openapi.json describes.
func NewServer(n Node, metrics *prometheus.Registry, options ...Option) *http.Server {
	metrics.MustRegister(collector{n})
	a := newAPI(n)
	metrics.MustRegister(budgetCollector{a.pools, a.errors})
	for _, option := range options {
		option(a)
	}
	server := &http.Server{
		Handler:           a.guardSpareConnections(checkOrigin(route(n, serveMetrics(n, metrics), a))),
		ConnContext:       withConn,
		BaseContext:       listenerContext,
		ReadHeaderTimeout: readHeaderTimeout, ReadTimeout: readTimeout, WriteTimeout: writeTimeout, IdleTimeout: time.Minute,
		MaxHeaderBytes: maxHeaderBytes,
	}
	server.RegisterOnShutdown(a.stop)
	return server
}

// route dispatches on the path exactly as the client sent it. http.ServeMux cleans paths, so it
// would treat a//b and a/b as the same key.
func route(n Node, metrics, api http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		creds := access.CredentialsOf(r.Header.Get("Authorization"), transport.NameIn(r.TLS))
		creds.Address = r.RemoteAddr
		ctx := propagation.TraceContext{}.Extract(transport.WithCredentials(r.Context(), creds), propagation.HeaderCarrier(r.Header))
		r = r.WithContext(ctx)
		path := idempotencykey.SentPath(r.URL)
		switch {
		case strings.HasPrefix(path, "/v1/"):
			api.ServeHTTP(w, r)
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "method not allowed; use GET or HEAD", http.StatusMethodNotAllowed)
		case path == "/livez":
			writeLiveness(w, n.Live())
		case path == "/readyz":
			writeReadiness(w, n.Checks(), r.URL.Query().Has("verbose"))
		case path == "/leaderz":
			writeReadiness(w, append(n.Checks(), n.LeaderCheck()), r.URL.Query().Has("verbose"))
		case path == "/metrics":
			if n.MetricsClosed() {
				if out := n.CheckPermission(r.Context(), access.Monitor, path); out != nil {
					(&request{Request: r}).fail(w, problemOf(out))
					return
				}
			}
			metrics.ServeHTTP(w, r)
		default:
			console.Serve(w, r, path)
		}
	})
}

func writeLiveness(w http.ResponseWriter, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	_, _ = fmt.Fprintln(w, "ok")
}

// writeReadiness writes the results of the readiness checks. It ignores write errors, which mean
// that the client has disconnected.
func writeReadiness(w http.ResponseWriter, checks []service.Check, verbose bool) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	allOK := service.Ready(checks)
	if !allOK {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	for _, c := range checks {
		if !c.OK {
			_, _ = fmt.Fprintf(w, "[-] %s: %s\n", c.Name, c.Detail)
		} else if verbose {
			_, _ = fmt.Fprintf(w, "[+] %s: %s\n", c.Name, c.Detail)
		}
	}
	if allOK {
		_, _ = fmt.Fprintln(w, "ok")
	}
}
