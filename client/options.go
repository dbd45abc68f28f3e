package client

import (
	"crypto/tls"
	"log/slog"
	"time"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/journal"
)

// Client-side limits. The cluster also enforces limits of its own, which are configured through
// cluster settings.
const (
	// MaxRequestBytes is the maximum request size, 2 MiB. It is above the cluster's default limit
	// (1.5 MiB) and below the size that would break the shared stream.
	MaxRequestBytes = engine.MaxRequestBytes
	// MaxWaiting is the maximum number of calls waiting for a connection or for a slot in the
	// request window: 65,536. Further calls fail immediately with [CodeTooManyWaiting].
	MaxWaiting = engine.MaxWaiting
	// MaxKeptAnswers and MaxKeptBytes limit the responses retained for [UnknownError.Wait] to
	// 1,024 and 8 MiB. The oldest are evicted first.
	MaxKeptAnswers = engine.MaxKeptAnswers
	MaxKeptBytes   = engine.MaxKeptBytes

	// MaxLabelBytes is the maximum length of a label, 1,024 bytes. See [Client.Labeled].
	MaxLabelBytes = engine.MaxLabelBytes
	// LabelRetention is how long a journal retains a label after its command has been resolved: 7
	// days of cluster time.
	LabelRetention = journal.Retention
)

// DefaultEndpoints are the client addresses of the cluster started by "kvnode local".
var DefaultEndpoints = []string{"127.0.0.1:4101", "127.0.0.1:4102", "127.0.0.1:4103"}

// Option configures a client in [Open].
type Option func(*engine.Config)

// WithEndpoints sets the nodes' client addresses, each a host:port or a comma-separated list. The
// default is [DefaultEndpoints]. One reachable node is enough: it redirects the client to the
// leader, or forwards its requests if the client cannot reach the leader.
func WithEndpoints(endpoints ...string) Option {
	return func(c *engine.Config) { c.Endpoints = endpoints }
}

// WithPinnedEndpoints is like [WithEndpoints], but reads, writes and watches never follow a redirect
// to another address. Use it behind a proxy. If no endpoint reaches the leader, a follower forwards
// the requests. Membership changes and leadership transfers still try the leader's advertised address
// first.
func WithPinnedEndpoints(endpoints ...string) Option {
	return func(c *engine.Config) { c.Endpoints, c.Pinned = endpoints, true }
}

// WithName sets the name that operators see next to the client ID: at most 256 bytes of UTF-8.
// The default is program@host:pid, or program@host with [WithJournal]. Pass "" for no name.
func WithName(name string) Option { return func(c *engine.Config) { c.Name, c.NameSet = name, true } }

// WithTTL sets how much cluster time may pass without a request or automatic keepalive before the
// client expires. With default cluster settings, the range is 5 s to 24 h and the default is 5 min.
// With [WithJournal], the default is 24 h, or the cluster's maximum if that is lower.
func WithTTL(d time.Duration) Option { return func(c *engine.Config) { c.TTL = d } }

// WithOrdered makes the cluster apply the client's writes in the order they were first sent.
func WithOrdered() Option { return func(c *engine.Config) { c.Ordered = true } }

// WithEagerRegistration registers the client in [Open] instead of on the first write.
func WithEagerRegistration() Option { return func(c *engine.Config) { c.Eager = true } }

// WithoutWaitingForRoom makes writes fail immediately with [ErrClientsFull] when the client
// registry is full. Error.RetryAfter is then the time until a registered client may expire. By
// default, writes wait until their context is done.
//
// Unless the client has a journal, operators' commands such as [Commands.SetSettings] do not fail.
// They are sent at most once instead, like those of [Client.Unregistered].
func WithoutWaitingForRoom() Option { return func(c *engine.Config) { c.FailWhenFull = true } }

// WithMaxUnresolved limits the number of unresolved writes whose callers have stopped waiting. At
// the limit, new writes block. With the default of 0, only the cluster's request window applies.
func WithMaxUnresolved(n int) Option { return func(c *engine.Config) { c.MaxUnresolved = n } }

// WithJournal persists the client's identity, including its secret, and its unresolved writes in a
// file, which is created if necessary. Use [Client.Labeled] to repeat calls safely after a restart.
// Never copy or restore the file; see Journals in the package documentation. Changes to [WithName]
// and [WithTTL] take effect at the next registration.
func WithJournal(path string) Option { return func(c *engine.Config) { c.Journal = path } }

// WithTLS enables TLS; the default is plain text. RootCAs must contain the cluster's certificate
// authority, and each node's certificate must be valid for the host in its address.
//
// For a client certificate, set Certificates, or GetClientCertificate if you renew it. While the
// nodes reject the certificate, the client logs warnings and keeps retrying, so calls time out.
func WithTLS(tlsConfig *tls.Config) Option {
	return func(c *engine.Config) { c.TLS = tlsConfig }
}

// WithDialOptions adds gRPC options, such as a dialer, to every connection. Transport credentials
// given here take precedence over [WithTLS], but the client then cannot tell a slow download from a
// silent node, does not keep an unfinished handshake for its next attempt, and does not warn of a
// rejected certificate. It also cannot notice a proxy that forbids pings on idle connections; behind
// one, add [grpc.WithKeepaliveParams] without PermitWithoutStream.
func WithDialOptions(o ...grpc.DialOption) Option {
	return func(c *engine.Config) { c.DialOptions = append(c.DialOptions, o...) }
}

// WithLogger sets the logger; the default is [slog.Default]. Stored keys, values and secrets are
// never logged. A [Consumer] logs message keys.
func WithLogger(l *slog.Logger) Option { return func(c *engine.Config) { c.Log = l } }

func configOf(options []Option) engine.Config {
	c := engine.DefaultConfig()
	c.Endpoints = DefaultEndpoints
	c.BeforeWrite = noteWrite
	for _, o := range options {
		o(&c)
	}
	return c
}

// WithTracerProvider creates an OpenTelemetry span for each read and write, as a child of the span
// in its context, and propagates the trace to the nodes. Spans contain no keys or values.
func WithTracerProvider(p trace.TracerProvider) Option {
	return func(c *engine.Config) { c.Tracer = p.Tracer("github.com/kvonce/kvonce/client") }
}
