package node

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// netCluster runs complete nodes, with real data directories and ports, in one process.
type netCluster struct {
	t            testing.TB
	port         int // the last port allocated
	nodes        []*netNode
	elections    int       // number of elections triggered by the test
	nextElection time.Time // earliest time at which to trigger the next election
}

type netNode struct {
	config Config
	node   *Node
	stop   context.CancelFunc
	ended  chan error
	conn   *grpc.ClientConn
}

// testTimeout bounds the wait for an expected event, even on a heavily loaded machine.
const testTimeout = time.Minute

// steadyTuning returns timeouts that are long enough to survive a pause of the test machine, so
// that the leader changes only when the test forces a change. Tests do not wait for these timeouts;
// see the elect method.
func steadyTuning() replica.Tuning {
	t := replica.DefaultTuning()
	t.HeartbeatTimeout, t.ElectionTimeout, t.LeaderLeaseTimeout = 3*time.Second, 3*time.Second, 3*time.Second
	return t
}

func newNetCluster(t testing.TB, n int) *netCluster {
	tuning := steadyTuning()
	if n == 1 {
		tuning = memcluster.Tuning() // a single node cannot lose leadership
	}
	c := &netCluster{t: t, port: freeport.Block(t)}
	dir := t.TempDir()
	var peers []Peer
	for i := range n {
		id := fmt.Sprintf("n%d", i+1)
		conf := Config{ID: id, DataDir: filepath.Join(dir, id), ClusterName: "test", Settings: fsm.DefaultSettings(), Tuning: tuning,
			ListenClient: c.address(), ListenRaft: c.address(), ListenHTTP: c.address(), Version: "test"}
		if os.Getenv("KVONCE_TEST_LOG") != "" {
			conf.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("node", id)
		}
		peers = append(peers, Peer{ID: id, RaftAddress: conf.ListenRaft})
		conn, err := grpc.NewClient(conf.ListenClient, grpc.WithTransportCredentials(insecure.NewCredentials()))
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		c.nodes = append(c.nodes, &netNode{config: conf, conn: conn})
	}
	for _, m := range c.nodes {
		m.config.InitialCluster = append([]Peer(nil), peers...)
	}
	t.Cleanup(func() {
		for _, m := range c.nodes {
			if m.stop != nil {
				require.NoError(t, c.halt(m))
			}
		}
	})
	return c
}

// address returns an address with an unused port.
func (c *netCluster) address() string {
	c.port++
	return freeport.Address(c.port)
}

func (c *netCluster) start(nodes ...*netNode) {
	for _, m := range nodes {
		n, err := New(m.config)
		require.NoError(c.t, err)
		ctx, cancel := context.WithCancel(context.Background())
		m.node, m.stop, m.ended = n, cancel, make(chan error, 1)
		go func() { m.ended <- n.Run(ctx) }()
	}
}

// halt stops a node gracefully and returns the error from Run.
func (c *netCluster) halt(m *netNode) error {
	m.stop()
	m.stop = nil
	select {
	case err := <-m.ended:
		return err
	case <-time.After(testTimeout):
		c.t.Fatal("the node doesn't stop")
		return nil
	}
}

func (m *netNode) status(ctx context.Context) (*kvoncev1.StatusResponse, error) {
	return kvoncev1.NewClusterClient(m.conn).Status(ctx, &kvoncev1.StatusRequest{})
}

// ready waits until the nodes report that they are ready.
func (c *netCluster) ready(nodes ...*netNode) {
	c.t.Helper()
	for _, m := range nodes {
		require.Eventually(c.t, func() bool {
			c.elect()
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			s, err := m.status(ctx)
			return err == nil && s.Ready
		}, testTimeout, 20*time.Millisecond, "%s isn't ready", m.config.ID)
	}
}

// elect triggers an election immediately if no node has a leader.
func (c *netCluster) elect() {
	var up []*netNode
	for _, m := range c.nodes {
		if m.stop == nil || m.node.replica.Load() == nil {
			continue
		}
		if m.node.replica.Load().Leader() != nil {
			return
		}
		up = append(up, m)
	}
	if len(up) < 2 || time.Now().Before(c.nextElection) {
		return
	}
	candidate, other := up[c.elections%len(up)], up[(c.elections+1)%len(up)]
	c.elections++
	c.nextElection = time.Now().Add(time.Second)
	_ = other.node.replica.Load().Elect(candidate.config.ID) // on failure, the next call tries another node
}

// others returns all nodes except m.
func (c *netCluster) others(m *netNode) []*netNode {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(o *netNode) bool { return o == m })
}

// leaderNode waits until there is a ready leader and returns it.
func (c *netCluster) leaderNode() (leader *netNode) {
	c.t.Helper()
	require.Eventually(c.t, func() bool {
		c.elect()
		i := slices.IndexFunc(c.nodes, c.leaderIs)
		if i >= 0 {
			leader = c.nodes[i]
		}
		return i >= 0
	}, testTimeout, 20*time.Millisecond)
	return leader
}

func (c *netCluster) leaderIs(m *netNode) bool {
	if m.stop == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	s, err := m.status(ctx)
	return err == nil && s.Role == "leader" && s.Ready
}

// call sends a request to the current leader, and retries as long as the outcome is REFUSED.
func (c *netCluster) call(r *kvoncev1.Request) *kvoncev1.Response {
	c.t.Helper()
	var out *kvoncev1.Response
	require.Eventually(c.t, func() bool {
		c.elect()
		for _, m := range c.nodes {
			if m.stop == nil {
				continue
			}
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			resp, err := kvoncev1.NewKVClient(m.conn).Call(ctx, &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{}, Request: r})
			cancel()
			if err == nil && resp.Response.GetOutcome() != kvoncev1.Outcome_REFUSED {
				out = resp.Response
				return true
			}
		}
		return false
	}, testTimeout, 20*time.Millisecond)
	return out
}

func TestNodesStartStopAndKeepTheirData(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "olá")).Code)
	for _, m := range c.nodes {
		require.NoError(t, c.halt(m))
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Equal(t, "olá", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
}

func TestG2WipedNodeCannotRejoin(t *testing.T) {
	t.Parallel()
	for _, wiped := range []int{0, 2} { // the node that made the decision to bootstrap, and one that did not
		t.Run(fmt.Sprint("n", wiped+1), func(t *testing.T) {
			c := newNetCluster(t, 3)
			c.start(c.nodes...)
			c.ready(c.nodes...)
			m := c.nodes[wiped]
			require.NoError(t, c.halt(m))
			require.NoError(t, os.RemoveAll(m.config.DataDir))
			c.start(m)
			err := <-m.ended
			m.stop = nil
			require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
			require.ErrorContains(t, err, "under a new id")
			require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code, "the other nodes stay available")
		})
	}
}

func TestLogSizeTriggersSnapshot(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	m.config.Tuning.SnapshotBytes = 1 << 20
	c.start(m)
	c.ready(m)
	for i := range 3 {
		require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put(fmt.Sprint(i), string(make([]byte, 1<<19)))).Code)
	}
	require.Eventually(t, func() bool {
		s, err := m.status(context.Background())
		return err == nil && s.SnapshotIndex > 0
	}, testTimeout, 20*time.Millisecond)
}

// replacement returns an unstarted node that is configured to join the cluster under the given id.
func (c *netCluster) replacement(id string) *netNode {
	conf := c.nodes[0].config
	conf.ID, conf.DataDir = id, filepath.Join(filepath.Dir(conf.DataDir), id)
	conf.ListenClient, conf.ListenRaft, conf.ListenHTTP = c.address(), c.address(), c.address()
	conf.AdvertiseClient, conf.AdvertiseRaft, conf.AdvertiseHTTP = "", "", ""
	conf.InitialCluster, conf.Join = nil, true
	conn, err := grpc.NewClient(conf.ListenClient, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	m := &netNode{config: conf, conn: conn}
	c.nodes = append(c.nodes, m)
	return m
}

// A wiped node is removed and rejoins under a new id, first as a non-voter and then as a voter that
// counts toward the quorum. It must not rejoin under its old id.
func TestG2WipedNodeIsReplacedUnderNewID(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
	lost := c.nodes[2]
	require.NoError(t, c.halt(lost))
	k := c.open()
	ctx, cancel := context.WithTimeout(context.Background(), 3*testTimeout)
	defer cancel()

	n4 := c.replacement("n4")
	require.ErrorIs(t, k.AddMember(ctx, "n4", n4.config.ListenRaft), client.ErrRefused, "n4 is not running yet")
	c.start(n4)
	require.Eventually(t, func() bool { return k.AddMember(ctx, "n4", n4.config.ListenRaft) == nil }, testTimeout, 50*time.Millisecond)
	require.NoError(t, k.AddMember(ctx, "n4", n4.config.ListenRaft), "AddMember is idempotent")
	require.ErrorIs(t, k.AddMember(ctx, "n4", c.address()), client.ErrRefused, "one id, two addresses")
	require.ErrorIs(t, k.AddMember(ctx, "n5", n4.config.ListenRaft), client.ErrRefused, "one address, two ids")
	c.ready(n4)
	require.Eventually(t, func() bool {
		s, err := c.nodes[0].status(ctx)
		return err == nil && len(s.Members) == 4 && !s.Members[3].Voter
	}, testTimeout, 20*time.Millisecond)
	promote(t, k, "n4")
	require.NoError(t, k.PromoteMember(ctx, "n4"))
	require.NoError(t, k.RemoveMember(ctx, "n3"))
	require.NoError(t, k.RemoveMember(ctx, "n3"))

	require.NoError(t, c.halt(c.nodes[0])) // n2 and n4 still form a quorum of the three voters
	require.Equal(t, "v", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "w")).Code)
	require.ErrorIs(t, k.RemoveMember(ctx, "n4"), client.ErrRefused, "the remaining voters would have no quorum")
	c.start(c.nodes[0])
	c.ready(c.nodes[0])
	require.NoError(t, c.halt(n4))
	c.start(n4)
	c.ready(n4)
}

// requireExitAfterRemoval checks that a node exits because it was removed from the cluster.
func (m *netNode) requireExitAfterRemoval(t *testing.T) {
	t.Helper()
	select {
	case err := <-m.ended:
		m.stop = nil
		require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
		require.ErrorContains(t, err, "removed")
	case <-time.After(testTimeout):
		t.Fatal("the removed node is still running")
	}
}

func TestRemovedNodeExits(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	ctx, cancel := context.WithTimeout(context.Background(), 3*testTimeout)
	defer cancel()
	leader := c.leaderNode()
	require.NoError(t, k.RemoveMember(ctx, leader.config.ID), "the leader transfers leadership first")
	leader.requireExitAfterRemoval(t)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
}

// A node that was removed while it was down detects the removal when it restarts, even though the
// leader no longer contacts it.
func TestNodeRemovedWhileDownExitsOnRestart(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	ctx, cancel := context.WithTimeout(context.Background(), 3*testTimeout)
	defer cancel()
	gone := c.nodes[2]
	require.NoError(t, c.halt(gone))
	require.NoError(t, k.RemoveMember(ctx, gone.config.ID))
	// Raft makes a last attempt to replicate to a removed node. Restarting the others ends that
	// attempt, so the node never learns a commit index, and its state stays empty.
	for _, m := range c.others(gone) {
		require.NoError(t, c.halt(m))
	}
	c.start(c.others(gone)...)
	c.ready(c.others(gone)...)
	c.start(gone)
	gone.requireExitAfterRemoval(t)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
}

// HandOver reads the other voters' clocks to choose the next leader.
func TestNodesReadEachOthersClocks(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Eventually(t, func() bool { return c.leaderNode().node.replica.Load().HandOver(testContext(t)) == nil }, testTimeout, 20*time.Millisecond)
}

// promote retries, because the leader refuses a member that a busy machine has kept from responding.
func promote(t *testing.T, k *client.Client, id string) {
	t.Helper()
	require.EventuallyWithT(t, func(collect *assert.CollectT) {
		require.NoError(collect, k.PromoteMember(testContext(t), id))
	}, testTimeout, poll)
}
