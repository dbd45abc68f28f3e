package nodetest

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// certifiedClient reaches the fixture's node over TLS, with a certificate that a test can replace.
type certifiedClient struct {
	*Client
	certificate atomic.Pointer[tls.Certificate]
	ports       fake.BusyPorts
	log         lockedbuffer.Buffer
}

func withCertifiedClient(f *inboxFixture, ca fake.CA, test func(*certifiedClient), more ...Option) {
	t, listener := f.t, bufconn.Listen(1<<20)
	server := transport.NewServer(f.cluster.Leader().Service,
		transport.ServerOptions{Credentials: ca.NodeKeys(t).Credentials(), Logger: slog.New(slog.DiscardHandler)})
	go func() { _ = server.Serve(listener) }()
	defer func() { server.GracefulStop(within(t, time.Second)) }()
	c, config := &certifiedClient{}, ca.ClientConfig(t)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return c.certificate.Load(), nil
	}
	c.ports.Dial = func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }
	var err error
	c.Client, err = Open(t.Context(), append([]Option{WithPinnedEndpoints("127.0.0.1:1"), WithTLS(config),
		WithDialOptions(c.ports.Dialer()), WithLogger(slog.New(slog.NewTextHandler(&c.log, nil)))}, more...)...)
	require.NoError(t, err)
	defer testclient.DriverOf(c.Client).Stop()
	test(c)
}

// watchKey returns a channel that receives nil once the key "k" is written, or else the watch's error.
func watchKey(ctx context.Context, c *Client) <-chan error {
	result := make(chan error, 1)
	go func() {
		for batch, err := range c.Watch(ctx, "k") {
			if err != nil || len(batch.Events) > 0 {
				result <- err
				return
			}
		}
	}()
	return result
}

// replaceUser issues a certificate to a new user who may use all keys, and deletes the user "worker".
func (c *certifiedClient) replaceUser(f *inboxFixture, ca fake.CA) {
	f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{
		SetUser: &kvoncev1.User{Name: "successor", Roles: []string{"worker"}}}})
	c.certificate.Store(ca.Issue(f.t, "successor"))
	f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveUser{RemoveUser: "worker"}})
}

func TestWatchesUseTheCertificateOfANewUser(t *testing.T) {
	for name, running := range map[string]int{"running watches": 20, "the next watch": 0} {
		t.Run(name, func(t *testing.T) {
			withLocks(t, func(t *testing.T, f *inboxFixture) {
				f.enableAuthentication()
				ca := fake.NewCA(t)
				withCertifiedClient(f, ca, func(c *certifiedClient) {
					c.certificate.Store(ca.Issue(t, "worker"))
					require.NoError(t, listConsistently(testCtx(t), c.Client))
					var watches []<-chan error
					for range running {
						watches = append(watches, watchKey(t.Context(), c.Client))
					}
					time.Sleep(time.Second)
					c.replaceUser(f, ca)
					time.Sleep(15 * time.Second)
					require.NoError(t, listConsistently(testCtx(t), c.Client))
					require.EqualValues(t, 2, c.ports.Dials.Load(), "all watches share the new connection")
					require.NoError(t, put(testCtx(t), c.Client, "k"))
					for _, watch := range watches {
						require.NoError(t, receiveSoon(t, watch))
					}
				})
			})
		})
	}
}

func TestWatchWithTheCertificateOfNoUserFails(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		ca := fake.NewCA(t)
		withCertifiedClient(f, ca, func(c *certifiedClient) {
			c.certificate.Store(ca.Issue(t, "stranger"))
			require.ErrorIs(t, receiveSoon(t, watchKey(t.Context(), c.Client)), ErrUnauthenticated)
		})
	})
}

func TestDeniedWatchesKeepTheirConnectionIfTheCertificateCannotChange(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		ca := fake.NewCA(t)
		fixed := ca.ClientConfig(t)
		fixed.Certificates = []tls.Certificate{*ca.Issue(t, "stranger")}
		withCertifiedClient(f, ca, func(c *certifiedClient) {
			for range 10 {
				require.ErrorIs(t, receiveSoon(t, watchKey(t.Context(), c.Client)), ErrUnauthenticated)
			}
			require.EqualValues(t, 1, c.ports.Dials.Load())
		}, WithTLS(fixed))
	})
}

func TestRejectedCertificateIsNamedAndRetriedUntilItIsRenewed(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ca := fake.NewCA(t)
		withCertifiedClient(f, ca, func(c *certifiedClient) {
			c.certificate.Store(fake.NewCA(t).Issue(t, "anna"))
			watch := watchKey(t.Context(), c.Client)
			for name, call := range callsOfEachKind {
				err := call(within(t, time.Second), c.Client)
				require.ErrorContains(t, err, `rejected the client certificate "anna"`, name)
				if name != "status" { // Status makes one attempt.
					require.ErrorIs(t, err, context.DeadlineExceeded, name)
				}
			}
			require.Empty(t, watch)
			require.Equal(t, 1, strings.Count(c.log.String(), "rejected the client certificate"))
			require.Contains(t, c.log.String(), "anna")

			c.certificate.Store(ca.Issue(t, "anna"))
			time.Sleep(5 * time.Second)
			require.NoError(t, put(testCtx(t), c.Client, "k"))
			require.NoError(t, receiveSoon(t, watch))
		})
	})
}
