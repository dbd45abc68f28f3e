package nodetest

import (
	"context"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// openWithDNS is like open, but resolves host names.
func (n *clientNetwork) openWithDNS(options ...Option) *Client {
	c, err := Open(n.t.Context(), append(options, WithDialOptions(grpc.WithContextDialer(n.dial)))...)
	require.NoError(n.t, err)
	n.clients = append(n.clients, c)
	return c
}

// slowNames gives each node a name whose lookup takes the given time.
func (n *clientNetwork) slowNames(cluster *memcluster.Cluster, delay time.Duration) (names []string) {
	for i, m := range cluster.Nodes {
		addr := fmt.Sprintf("127.0.0.%d:4101", i+1)
		n.route(addr, m)
		names = append(names, fake.HostName(delay, addr))
	}
	return names
}

// callsOfEachKind holds one call for each way in which a client gets a connection.
var callsOfEachKind = map[string]func(context.Context, *Client) error{
	"write": func(ctx context.Context, c *Client) error { return put(ctx, c, "k") },
	"watch": listConsistently,
	"query": func(ctx context.Context, c *Client) error { return errOf(c.Settings(ctx)) },
	"status": func(ctx context.Context, c *Client) error {
		return errOf(c.Status(ctx, testclient.DriverOf(c).Config().Endpoints[0]))
	},
	"backup": func(ctx context.Context, c *Client) error {
		backup, err := c.Snapshot(ctx)
		if err != nil {
			return err
		}
		defer backup.Close()
		return errOf(io.Copy(io.Discard, backup))
	},
}

func TestCallsWaitForSlowLookups(t *testing.T) {
	slow.Test(t)
	for name, call := range callsOfEachKind {
		t.Run(name, func(t *testing.T) {
			withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
				for _, delay := range []time.Duration{3 * time.Second, 5 * time.Second, 10 * time.Second} {
					names := n.slowNames(cluster, delay)
					for _, endpoints := range [][]string{names, names[:1]} {
						c := n.openWithDNS(WithPinnedEndpoints(endpoints...))
						require.NoError(t, call(within(t, 3*delay), c), "%v for %v", delay, endpoints)
					}
				}
			})
		})
	}
}

func TestTimeoutNamesAnUnfinishedLookup(t *testing.T) {
	for name, call := range callsOfEachKind {
		t.Run(name, func(t *testing.T) {
			withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
				for _, timeout := range []time.Duration{time.Second, 7 * time.Second} {
					c := n.openWithDNS(WithEndpoints(n.slowNames(cluster, 20*time.Second)...))
					err := call(within(t, timeout), c)
					require.ErrorIs(t, err, context.DeadlineExceeded)
					require.ErrorContains(t, err, "waiting for the DNS lookup of host")
				}
				n.route(tunnel, nil)
				err := call(within(t, 7*time.Second), n.openWithDNS(WithEndpoints(fake.HostName(time.Millisecond, tunnel))))
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.NotContains(t, err.Error(), "DNS")
			})
		})
	}
}

func TestLookupThatEndsJustBeforeItsAttemptIsNotRepeated(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		n.distant = tunnel
		n.route(tunnel, cluster.Leader())
		const welcomeTimeout = 2 * time.Second
		name := fake.HostName(welcomeTimeout-time.Millisecond, tunnel)
		require.NoError(t, put(within(t, time.Minute), n.openWithDNS(WithPinnedEndpoints(name)), "k"))
	})
}

func TestClientLeavesAnIsolatedNodeThatItsNameListsFirst(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		isolated := cluster.Others(cluster.Leader())[0]
		var addrs []string
		for i, m := range append([]*memcluster.Node{isolated}, cluster.Others(isolated)...) {
			addrs = append(addrs, fmt.Sprintf("127.0.0.%d:4101", i+1))
			n.route(addrs[i], m)
		}
		cluster.Isolate(isolated)
		require.Eventually(t, func() bool { return isolated.Replica.Leader() == nil }, time.Minute, time.Millisecond)
		for _, call := range []string{"write", "watch"} {
			c := n.openWithDNS(WithPinnedEndpoints(fake.HostName(0, addrs...)))
			require.NoError(t, callsOfEachKind[call](within(t, 2*time.Minute), c), call)
		}
	})
}

// A backup is how an operator rescues the data after a quorum is lost, with a default timeout of 5 s.
func TestBackupWaitsNoLongerForSilentHostsWithoutALookup(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		n.route("127.0.0.1:1", nil)
		n.route("127.0.0.2:1", nil)
		n.route("127.0.0.3:1", cluster.Leader())
		c := n.open(WithEndpoints("127.0.0.1:1", "127.0.0.2:1", "127.0.0.3:1"))
		backup, err := c.Snapshot(within(t, 5*time.Second), Serializable())
		require.NoError(t, err)
		require.NoError(t, backup.Close())
	})
}

func TestStatusOfASilentNodeDoesNotBlameAnotherLookup(t *testing.T) {
	withNetwork(t, func(t *testing.T, _ *memcluster.Cluster, n *clientNetwork) {
		n.route(tunnel, nil)
		name := fake.HostName(time.Minute, tunnel)
		c := n.openWithDNS(WithEndpoints(name, tunnel))
		var other sync.WaitGroup
		other.Go(func() { _, _ = c.Status(within(t, 2*time.Second), name) })
		_, err := c.Status(within(t, time.Second), tunnel)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotContains(t, err.Error(), "DNS")
		other.Wait()
	})
}
