package engine_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The host in an address selects the fake node's behavior. The hosts are IP addresses, because gRPC
// would try to resolve host names.
const (
	healthyHost = "127.0.0.1"
	downHost    = "127.0.0.2"
	silentHost  = "127.0.0.3"
	slowHost    = "127.0.0.4"
)

// dialByHost returns an option that connects to in-memory nodes. Each node that responds reports
// itself as the leader.
func dialByHost(t *testing.T) Option {
	return WithDialOptions(grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		switch host, _, _ := strings.Cut(addr, ":"); host {
		case downHost:
			return nil, errors.New("connection refused")
		case silentHost:
			<-ctx.Done()
			return nil, ctx.Err()
		case slowHost:
			time.Sleep(3 * engine.StaggerDelay)
		}
		port, s := bufconn.Listen(1<<16), grpc.NewServer()
		kvoncev1.RegisterClusterServer(s, &fakeLeader{address: addr})
		go func() { _ = s.Serve(port) }()
		t.Cleanup(s.Stop)
		return port.DialContext(ctx)
	}))
}

func TestUnresponsiveNodesDoNotBlockAQuery(t *testing.T) {
	hosts := strings.NewReplacer("well", healthyHost, "down", downHost, "silent", silentHost, "slow", slowHost)
	for endpoints, want := range map[string]struct {
		from  string
		after time.Duration
	}{
		"well:1 well:2":            {"well:1", 0},
		"down:1 down:2 well:3":     {"well:3", 0},
		"silent:1 silent:2 well:3": {"well:3", 2 * engine.StaggerDelay},
		"silent:1 silent:1 well:2": {"well:2", engine.StaggerDelay},
		"silent:1 down:2 well:3":   {"well:3", engine.StaggerDelay},
		"slow:1 silent:2 down:3":   {"slow:1", 3 * engine.StaggerDelay},
	} {
		t.Run(endpoints, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, err := Open(t.Context(), WithEndpoints(strings.Fields(hosts.Replace(endpoints))...), dialByHost(t))
				require.NoError(t, err)
				defer c.Close(t.Context())
				began := time.Now()
				leader, err := testclient.DriverOf(c).FindLeader(testCtx(t))
				require.NoError(t, err)
				require.Equal(t, hosts.Replace(want.from), leader)
				require.Equal(t, want.after, time.Since(began))
			})
		})
	}
}

func TestDenialIsFinalOnlyAfterAllNodesWereTried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1).open()
		query := func(responses ...codes.Code) error {
			return errOf(testclient.DriverOf(c).FirstSuccess(testCtx(t), func(yield func(int, error) bool) {
				for i, code := range responses {
					if !yield(i, status.Error(code, "scripted")) {
						return
					}
				}
			}))
		}
		require.NoError(t, query(codes.Unauthenticated, codes.PermissionDenied, codes.OK))
		require.ErrorIs(t, query(codes.Unauthenticated, codes.Unavailable), ErrUnauthenticated)
		require.ErrorIs(t, query(codes.Unauthenticated, codes.PermissionDenied, codes.Unauthenticated), ErrNotAllowed)
	})
}
