package client

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// testCA is the directory of a certificate authority. All have the same name.
type testCA string

func newTestCA(t *testing.T) testCA {
	dir := t.TempDir()
	require.NoError(t, certs.Init(dir, "test"))
	require.NoError(t, certs.Issue(dir, "node", certs.Node, []string{"127.0.0.1"}))
	return testCA(dir)
}

func (ca testCA) files(name string) secure.Files {
	path := filepath.Join(string(ca), name)
	return secure.Files{Certificate: path + ".crt", Key: path + ".key",
		Authority: filepath.Join(string(ca), certs.AuthorityCertificate)}
}

func (ca testCA) issue(t *testing.T, user string) *tls.Certificate {
	require.NoError(t, certs.Issue(string(ca), user, certs.Client, nil))
	pair, err := ca.files(user).KeyPair()
	require.NoError(t, err)
	return &pair
}

func (ca testCA) nodeKeys(t *testing.T) *secure.Keys {
	keys, err := secure.Load(ca.files("node"), func() bool { return true }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	return keys
}

func (ca testCA) clientConfig(t *testing.T) *tls.Config {
	config, err := secure.Caller(secure.Files{Authority: ca.files("").Authority})
	require.NoError(t, err)
	return config
}

// certifiedClient reaches the fixture's node over TLS, with a certificate that a test can replace.
type certifiedClient struct {
	*Client
	certificate atomic.Pointer[tls.Certificate]
	ports       busyPorts
	log         lockedbuffer.Buffer
}

func withCertifiedClient(f *inboxFixture, ca testCA, test func(*certifiedClient), more ...Option) {
	t, listener := f.t, bufconn.Listen(1<<20)
	server := transport.NewServer(f.cluster.Leader().Service,
		transport.ServerOptions{Credentials: ca.nodeKeys(t).Credentials(), Logger: slog.New(slog.DiscardHandler)})
	go func() { _ = server.Serve(listener) }()
	defer func() { server.GracefulStop(within(t, time.Second)) }()
	c, config := &certifiedClient{}, ca.clientConfig(t)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return c.certificate.Load(), nil
	}
	c.ports.dial = func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }
	var err error
	c.Client, err = Open(t.Context(), append([]Option{WithPinnedEndpoints("127.0.0.1:1"), WithTLS(config),
		WithDialOptions(c.ports.dialer()), WithLogger(slog.New(slog.NewTextHandler(&c.log, nil)))}, more...)...)
	require.NoError(t, err)
	defer driverOf(c.Client).Stop()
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
func (c *certifiedClient) replaceUser(f *inboxFixture, ca testCA) {
	f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{
		SetUser: &kvoncev1.User{Name: "successor", Roles: []string{"worker"}}}})
	c.certificate.Store(ca.issue(f.t, "successor"))
	f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_RemoveUser{RemoveUser: "worker"}})
}

func TestWatchesUseTheCertificateOfANewUser(t *testing.T) {
	for name, running := range map[string]int{"running watches": 20, "the next watch": 0} {
		t.Run(name, func(t *testing.T) {
			withLocks(t, func(t *testing.T, f *inboxFixture) {
				f.enableAuthentication()
				ca := newTestCA(t)
				withCertifiedClient(f, ca, func(c *certifiedClient) {
					c.certificate.Store(ca.issue(t, "worker"))
					require.NoError(t, listConsistently(testCtx(t), c.Client))
					var watches []<-chan error
					for range running {
						watches = append(watches, watchKey(t.Context(), c.Client))
					}
					time.Sleep(time.Second)
					c.replaceUser(f, ca)
					time.Sleep(15 * time.Second)
					require.NoError(t, listConsistently(testCtx(t), c.Client))
					require.EqualValues(t, 2, c.ports.dials.Load(), "all watches share the new connection")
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
		ca := newTestCA(t)
		withCertifiedClient(f, ca, func(c *certifiedClient) {
			c.certificate.Store(ca.issue(t, "stranger"))
			require.ErrorIs(t, receiveSoon(t, watchKey(t.Context(), c.Client)), ErrUnauthenticated)
		})
	})
}

func TestDeniedWatchesKeepTheirConnectionIfTheCertificateCannotChange(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.enableAuthentication()
		ca := newTestCA(t)
		fixed := ca.clientConfig(t)
		fixed.Certificates = []tls.Certificate{*ca.issue(t, "stranger")}
		withCertifiedClient(f, ca, func(c *certifiedClient) {
			for range 10 {
				require.ErrorIs(t, receiveSoon(t, watchKey(t.Context(), c.Client)), ErrUnauthenticated)
			}
			require.EqualValues(t, 1, c.ports.dials.Load())
		}, WithTLS(fixed))
	})
}

func TestRejectedCertificateIsNamedAndRetriedUntilItIsRenewed(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ca := newTestCA(t)
		withCertifiedClient(f, ca, func(c *certifiedClient) {
			c.certificate.Store(newTestCA(t).issue(t, "anna"))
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

			c.certificate.Store(ca.issue(t, "anna"))
			time.Sleep(5 * time.Second)
			require.NoError(t, put(testCtx(t), c.Client, "k"))
			require.NoError(t, receiveSoon(t, watch))
		})
	})
}

// resetConn fails to write the HTTP/2 preface, as a socket does that the node has already closed. The
// node's alert is slower to be read.
type resetConn struct {
	net.Conn
	writes atomic.Int64
}

func (c *resetConn) Write(b []byte) (int, error) {
	if c.writes.Add(1) > 2 { // The TLS handshake takes two.
		return 0, os.NewSyscallError("write", syscall.EPIPE)
	}
	return c.Conn.Write(b)
}

func (c *resetConn) Read(b []byte) (int, error) {
	time.Sleep(time.Millisecond)
	return c.Conn.Read(b)
}

func TestBrokenPipeDoesNotHideAnExpiredCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newTestCA(t)
		config := ca.clientConfig(t)
		config.Certificates = []tls.Certificate{*ca.issue(t, "anna")}
		time.Sleep(time.Until(config.Certificates[0].Leaf.NotAfter) + time.Hour)
		require.NoError(t, certs.Renew(string(ca), "node", certs.Node, []string{"127.0.0.1"}))
		listener, server := bufconn.Listen(1<<20), grpc.NewServer(grpc.Creds(ca.nodeKeys(t).Credentials()))
		go func() { _ = server.Serve(listener) }()
		defer server.Stop()
		dial := func(ctx context.Context, _ string) (net.Conn, error) {
			conn, err := listener.DialContext(ctx)
			return &resetConn{Conn: conn}, err
		}
		c := newFakeCluster(t, 1).open(WithTLS(config), WithDialOptions(grpc.WithContextDialer(dial)))
		require.ErrorContains(t, put(within(t, time.Second), c, "k"), `the client certificate "anna" `+
			`(issuer "kvonce authority of test", valid until 2002-01-01T00:00:00Z): remote error: tls: expired certificate`)
		time.Sleep(time.Second) // lets delayed reads finish, in virtual time
	})
}
