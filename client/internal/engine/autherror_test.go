package engine_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// denyingNode returns a restricted status and fails every other request with one error.
type denyingNode struct{ err error }

func (n denyingNode) serve(_ any, s grpc.ServerStream) error {
	if method, _ := grpc.Method(s.Context()); method == kvoncev1.Cluster_Status_FullMethodName {
		r := &kvoncev1.StatusResponse{Restricted: true}
		if status.Code(n.err) == codes.Unauthenticated {
			r.AuthenticationError = status.Convert(n.err).Message()
		}
		return s.SendMsg(r)
	}
	return n.err
}

// open returns a client that connects to the in-memory node, regardless of the address that it
// dials.
func (n denyingNode) open(t *testing.T, options ...Option) *Client {
	port, s := bufconn.Listen(1<<16), grpc.NewServer(grpc.UnknownServiceHandler(n.serve))
	go func() { _ = s.Serve(port) }()
	t.Cleanup(s.Stop)
	dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return port.DialContext(ctx) })
	c, err := Open(t.Context(), append(options, WithDialOptions(dialer))...)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close(context.Background())) })
	return c
}

func TestQueriesReportWhyAuthenticationFailed(t *testing.T) {
	c := denyingNode{status.Error(codes.Unauthenticated, "the token has expired")}.open(t)
	for _, err := range []error{errOf(c.Settings(testCtx(t))), errOf(c.Snapshot(testCtx(t))), errOf(c.Status(testCtx(t), DefaultEndpoints[0]))} {
		require.ErrorIs(t, err, ErrUnauthenticated)
		require.ErrorContains(t, err, "UNAUTHENTICATED: the token has expired")
	}
	c = denyingNode{status.Error(codes.PermissionDenied, "scripted")}.open(t)
	require.ErrorIs(t, errOf(c.Status(testCtx(t), DefaultEndpoints[0])), ErrNotAllowed)
}

func TestReadsAndWritesReportWhyAuthenticationFailed(t *testing.T) {
	f := newFakeCluster(t, 1)
	registered := f.open(WithEagerRegistration())
	f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Reject(kvoncev1.Code_UNAUTHENTICATED) })
	for _, c := range []*Client{registered, f.open()} {
		for _, err := range []error{errOf(c.Get(testCtx(t), "k")), errOf(c.Put(testCtx(t), "k", nil))} {
			require.ErrorIs(t, err, ErrUnauthenticated)
			require.ErrorContains(t, err, "refused by the script")
		}
	}
	f.SetScript(nil)
}

func TestHandshakeReportsCauseWhenStreamClosesEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string,
			open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			defer synctest.Wait()
			return open(ctx, d, conn, method, options...)
		})
		c := denyingNode{status.Error(codes.Unauthenticated, "scripted")}.open(t, WithDialOptions(late))
		require.ErrorContains(t, testclient.DriverOf(c).OpenSession(testCtx(t), DefaultEndpoints[0]), "scripted")
	})
}

func TestTokenWithoutTLSFailsBeforeTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := denyingNode{}.open(t, WithEndpoints("192.0.2.1:4101"), WithToken("kvonce_A"))
		for _, err := range []error{errOf(c.Put(testCtx(t), "k", nil)), errOf(c.Settings(testCtx(t)))} {
			require.ErrorContains(t, err, "192.0.2.1:4101: cannot send a token to a remote host without TLS")
			require.NotErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, NotApplied, OutcomeOf(err))
		}
	})
}

func TestTokenFileErrorsAreDescriptive(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	c := denyingNode{}.open(t, WithTokenFile(path))
	require.ErrorContains(t, errOf(c.Settings(testCtx(t))), "UNAUTHENTICATED: cannot read the token file: open "+path)
	require.NoError(t, os.WriteFile(path, []byte("user root\ntoken kvonce_A"), 0o600))
	err := errOf(c.Settings(testCtx(t)))
	require.ErrorContains(t, err, "UNAUTHENTICATED: malformed token")
	require.NotContains(t, err.Error(), "kvonce_A")
}
