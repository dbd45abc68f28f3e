package node

import (
	"context"
	"crypto/tls"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// newAuthority creates a CA in a temporary directory and returns the directory.
func newAuthority(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, certs.Init(dir, "test"))
	return dir
}

// certify issues a certificate from the CA in dir. The node uses the certificate the next time it
// starts.
func (m *netNode) certify(t *testing.T, dir string) {
	t.Helper()
	require.NoError(t, certs.Issue(dir, m.config.ID, certs.Node, []string{"127.0.0.1"}))
	file := filepath.Join(dir, m.config.ID)
	m.config.TLS = secure.Files{Certificate: file + ".crt", Key: file + ".key", Authority: filepath.Join(dir, certs.AuthorityCertificate)}
}

// trustCA makes the test use TLS for its connections to all nodes, and returns the client TLS
// configuration.
func (c *netCluster) trustCA(t *testing.T, dir string) *tls.Config {
	t.Helper()
	config, err := secure.Caller(secure.Files{Authority: filepath.Join(dir, certs.AuthorityCertificate)})
	require.NoError(t, err)
	for _, m := range c.nodes {
		m.conn, err = grpc.NewClient(m.config.ListenClient, grpc.WithTransportCredentials(credentials.NewTLS(config)))
		require.NoError(t, err)
		t.Cleanup(func() { _ = m.conn.Close() })
	}
	return config
}

func requireTLS() *kvoncev1.Request { return setting("require_tls", 1) }

func setting(name string, value uint64) *kvoncev1.Request {
	set := memcluster.Put("", "")
	set.GetUnregistered().Kind = &kvoncev1.Command_SetSettings{SetSettings: &kvoncev1.SetSettings{
		Settings: []*kvoncev1.SetSettings_Setting{{Name: name, Value: value}}}}
	return set
}

// rejectionMessage sends a request until the leader rejects it as invalid, and returns the error
// message.
func (c *netCluster) rejectionMessage(t *testing.T, r *kvoncev1.Request) (message string) {
	t.Helper()
	require.Eventually(t, func() bool {
		out, err := kvoncev1.NewKVClient(c.leaderNode().conn).Call(testContext(t), &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{}, Request: r})
		message = out.GetResponse().GetMessage()
		return err == nil && out.GetResponse().GetCode() == kvoncev1.Code_INVALID_ARGUMENT
	}, testTimeout, 20*time.Millisecond)
	return message
}

// If other hosts can reach a node in plaintext, the node shows a warning in its status and its log
// until TLS is required.
func TestNodeWarnsAboutPlaintextExposure(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	dir := newAuthority(t)
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	exposed := func() (status, logged bool) {
		var log lockedbuffer.Buffer
		m.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
		c.start(m)
		c.ready(m)
		s, err := m.status(testContext(t))
		require.NoError(t, err)
		if s.PlainTextExposed {
			require.Eventually(t, func() bool { return strings.Contains(log.String(), "other hosts can connect in plaintext") }, testTimeout, 20*time.Millisecond)
		}
		require.NoError(t, c.halt(m))
		return s.PlainTextExposed, strings.Contains(log.String(), "plaintext")
	}
	requireExposed := func(want bool) {
		t.Helper()
		status, logged := exposed()
		require.Equal(t, []bool{want, want}, []bool{status, logged})
	}
	requireExposed(false)
	// This address is never bound, because package main serves HTTP and Node does not.
	m.config.ListenHTTP, m.config.AdvertiseHTTP = "0.0.0.0:1", "127.0.0.1:1"
	requireExposed(true)
	m.certify(t, dir)
	requireExposed(true)
}

// TLS does not restrict access, so the node warns until authentication is enabled.
func TestNodeWarnsWhileAuthenticationIsDisabled(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	var log lockedbuffer.Buffer
	m.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
	requireOpen := func(open bool, warnings int) {
		t.Helper()
		require.Eventually(t, func() bool { return strings.Count(log.String(), "authentication is disabled") == warnings }, testTimeout, 20*time.Millisecond)
		require.Equal(t, open, m.node.Service().Describe().OpenToAll)
		require.Equal(t, open, m.node.Service().Stats().OpenToAll)
	}
	dir := newAuthority(t)
	m.certify(t, dir)
	m.config.RequireTLS = true
	c.trustCA(t, dir)
	c.start(m)
	c.ready(m)
	requireOpen(false, 0)
	require.NoError(t, c.halt(m))

	// This address is never bound, because package main serves HTTP and Node does not.
	m.config.ListenHTTP, m.config.AdvertiseHTTP = "0.0.0.0:1", "127.0.0.1:1"
	c.start(m)
	c.ready(m)
	requireOpen(true, 1)
	require.NotContains(t, log.String(), "plaintext")
	c.mustCallAsAdmin(enableAuth())
	requireOpen(false, 1)
}

// requireRejectsPlaintext checks that a node's first response to a plaintext call is a rejection.
func (m *netNode) requireRejectsPlaintext(t *testing.T) {
	t.Helper()
	var err error
	require.Eventually(t, func() bool {
		conn, _ := grpc.NewClient(m.config.ListenClient, grpc.WithTransportCredentials(insecure.NewCredentials()))
		defer conn.Close()
		_, err = kvoncev1.NewClusterClient(conn).Status(t.Context(), &kvoncev1.StatusRequest{})
		return status.Code(err) != codes.Unavailable
	}, testTimeout, 5*time.Millisecond)
	require.Equal(t, codes.Unauthenticated, status.Code(err), "%v", err)
}

// A node that requires TLS never accepts plaintext. This holds before the cluster has bootstrapped,
// and also after a crash, when the node cannot yet apply the log entry that sets require_tls.
func TestPlaintextIsRejectedFromStartup(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	dir := newAuthority(t)
	c := newNetCluster(t, 3)
	for _, m := range c.nodes {
		m.certify(t, dir)
		m.config.RequireTLS = true
	}
	c.trustCA(t, dir)
	first := c.nodes[0]
	c.start(first)
	first.requireRejectsPlaintext(t)
	c.start(c.nodes[1:]...)
	require.Eventually(t, func() bool { return first.node.protection.Policy().RequireTLS }, testTimeout, 20*time.Millisecond, "the leader makes it a setting")
	allow := setting("require_tls", 0)
	require.Contains(t, c.rejectionMessage(t, allow), "--require-tls=false")
	for _, m := range c.nodes {
		require.NoError(t, c.halt(m))
		m.config.RequireTLS = false
	}

	first.loseSnapshots(t)
	c.start(first)
	first.requireRejectsPlaintext(t)
	require.Eventually(t, func() bool { return first.node.replica.Load() != nil }, testTimeout, 20*time.Millisecond)
	require.Zero(t, first.node.replica.Load().View().Settings()[fsm.RequireTLS], "the log has not been applied")
	first.requireRejectsPlaintext(t)

	c.start(c.nodes[1:]...)
	c.ready(c.nodes...)
	require.Equal(t, kvoncev1.Code_OK, c.call(allow).Code)
	require.Eventually(t, func() bool { return !first.node.requiresTLS() }, testTimeout, 20*time.Millisecond)
}

// If the cluster requires TLS, a node that is restarted without its certificate rejects plaintext
// clients. The node serves requests again once it has the certificate.
func TestNodeWithoutCertificateRejectsPlaintext(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	dir := newAuthority(t)
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	plain := m.conn
	m.certify(t, dir)
	c.start(m)
	c.ready(m)
	require.Eventually(t, func() bool { return c.call(requireTLS()).Code == kvoncev1.Code_OK }, testTimeout, 20*time.Millisecond, "the feature level rises first")
	require.NoError(t, c.halt(m))

	var log lockedbuffer.Buffer
	tlsConfig := m.config
	m.config.TLS, m.config.Logger = secure.Files{}, slog.New(slog.NewTextHandler(&log, nil))
	c.start(m)
	c.trustCA(t, dir)
	require.Eventually(t, func() bool {
		_, err := kvoncev1.NewKVClient(plain).Call(testContext(t), &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{}, Request: memcluster.Get("k")})
		return status.Code(err) == codes.Unauthenticated && strings.Contains(err.Error(), "has no certificate: start it with --tls-cert")
	}, testTimeout, 20*time.Millisecond)
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "this node is unreachable") }, testTimeout, 20*time.Millisecond)
	require.NoError(t, c.halt(m))

	m.config = tlsConfig
	c.start(m)
	c.ready(m)
}

// The nodes of a plaintext cluster get certificates one at a time, and no write fails. The cluster
// is then configured to require TLS.
func TestRollingMigrationFromPlaintextToTLS(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	dir := newAuthority(t)
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	l := startWriteLoad(t, c.open())
	for _, m := range c.nodes {
		l.requireProgress()
		require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", m.config.ID)).Code)
		require.NoError(t, c.halt(m))
		m.certify(t, dir)
		c.start(m)
		c.ready(c.nodes...)
		if m != c.nodes[2] {
			require.Regexp(t, "no known certificate: .*n3;", c.rejectionMessage(t, requireTLS()), "requiring TLS would disconnect n3")
		}
	}
	l.stopAndVerify()
	require.Equal(t, "n3", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	plain, err := kvoncev1.NewKVClient(c.nodes[0].conn).Session(ctx)
	require.NoError(t, err)
	require.NoError(t, plain.Send(&kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{}}))
	_, err = plain.Recv()
	require.NoError(t, err)

	require.Eventually(t, func() bool { return c.call(requireTLS()).Code == kvoncev1.Code_OK }, testTimeout, 20*time.Millisecond, "the feature level rises first")
	for _, m := range c.nodes {
		require.Eventually(t, func() bool {
			_, err := m.status(ctx)
			return status.Code(err) == codes.Unauthenticated
		}, testTimeout, 20*time.Millisecond)
	}
	c.trustCA(t, dir)
	require.NoError(t, plain.Send(&kvoncev1.SessionRequest{}))
	_, err = plain.Recv()
	require.Equal(t, codes.Unauthenticated, status.Code(err), "an existing plaintext stream is closed: %v", err)
	c.ready(c.nodes...)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "encrypted")).Code)
	for _, m := range c.nodes {
		require.NoError(t, c.halt(m))
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Equal(t, "encrypted", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value), "they find each other again")
}

// If the client uses TLS and the node does not, or vice versa, the client gets an explanatory error
// without waiting for its timeout.
func TestClientReportsTLSMismatch(t *testing.T) {
	t.Parallel()
	dir := newAuthority(t)
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	requireError := func(k *client.Client, want string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		_, put := k.Put(ctx, "k", nil)
		_, settings := k.Settings(ctx)
		_, snapshot := k.Snapshot(ctx)
		for _, err := range []error{put, settings, snapshot, k.PromoteMember(ctx, "n1")} {
			require.ErrorContains(t, err, want)
			require.Equal(t, client.NotApplied, client.OutcomeOf(err))
		}
		require.NoError(t, ctx.Err())
	}
	c.start(m)
	c.ready(m)
	requireError(c.open(client.WithTLS(c.trustCA(t, dir))), "the node does not use TLS")
	require.NoError(t, c.halt(m))

	m.certify(t, dir)
	m.config.RequireTLS = true
	c.start(m)
	c.ready(m)
	requireError(c.open(), "this port takes TLS alone")
}
