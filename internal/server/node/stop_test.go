package node

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// stopWithin is the maximum duration of a graceful shutdown, in any state.
const stopWithin = 10 * time.Second

// haltInTime stops a node and checks that it exits cleanly within stopWithin.
func (c *netCluster) haltInTime(m *netNode, state string) {
	c.t.Helper()
	began := time.Now()
	require.NoError(c.t, c.halt(m), state)
	require.Less(c.t, time.Since(began), stopWithin, state)
}

func TestNodeStopsInTimeInEveryState(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes[0])
	require.Eventually(t, func() bool { _, err := c.nodes[0].status(context.Background()); return err == nil }, testTimeout, 10*time.Millisecond)
	c.haltInTime(c.nodes[0], "waiting for the other nodes")

	c.start(c.nodes...)
	c.ready(c.nodes...)
	leader := c.leaderNode()
	others := c.others(leader)
	c.haltInTime(others[0], "follower")
	c.haltInTime(leader, "leader, whose follower has just gone")
	require.Eventually(t, func() bool { return others[1].node.replica.Load().Role() == "candidate" }, testTimeout, 10*time.Millisecond)
	c.haltInTime(others[1], "candidate")
}

// A node that has applied many entries since its last snapshot takes a snapshot at shutdown, so
// that it need not replay them at the next start.
func TestShutdownSnapshotAvoidsLogReplay(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	m.config.Settings[fsm.MaxTxnOps] = 1000
	c.start(m)
	c.ready(m)
	many := &kvoncev1.Txn{}
	for i := range 1000 {
		many.ThenOps = append(many.ThenOps, &kvoncev1.Op{Kind: &kvoncev1.Op_Put{Put: &kvoncev1.Put{Key: fmt.Append(nil, i)}}})
	}
	for m.node.replica.Load().Stats().Replay < 200*time.Millisecond {
		r := &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: many}}}}
		require.Equal(t, kvoncev1.Code_OK, c.call(r).Code)
	}
	last := m.node.replica.Load().View().Index()
	c.haltInTime(m, "with much to replay")
	c.start(m)
	c.ready(m)
	s, err := m.status(context.Background())
	require.NoError(t, err)
	require.GreaterOrEqual(t, s.SnapshotIndex, last)
	require.Equal(t, 1000, m.node.replica.Load().View().Keys())
}

// stallingProxy forwards connections to a Raft port until it has forwarded a set number of bytes in
// total. After that it keeps the connections open but drops the data.
type stallingProxy struct {
	net.Listener
	left atomic.Int64
}

func newStallingProxy(t *testing.T, bytes int64) *stallingProxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	p := &stallingProxy{Listener: l}
	p.left.Store(bytes)
	return p
}

func (p *stallingProxy) run(target string) {
	for {
		in, err := p.Accept()
		if err != nil {
			return
		}
		out, err := net.Dial("tcp", target)
		if err != nil {
			_ = in.Close()
			continue
		}
		go func() { _, _ = io.Copy(in, out) }()
		go p.forward(out, in)
	}
}

func (p *stallingProxy) forward(to io.WriteCloser, from io.ReadCloser) {
	b := make([]byte, 4096)
	for {
		n, err := from.Read(b)
		if err != nil {
			_ = to.Close()
			return
		}
		if p.left.Add(-int64(n)) < 0 {
			continue // silently drop the data
		}
		if _, err := to.Write(b[:n]); err != nil {
			_ = from.Close()
			return
		}
	}
}

// Both the sender and the receiver of a stalled snapshot transfer can shut down in time.
func TestNodeStopsDuringStalledSnapshotTransfer(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for _, role := range []string{"receiver", "sender"} {
		t.Run(role, func(t *testing.T) {
			c := newNetCluster(t, 1)
			first := c.nodes[0]
			first.config.Tuning.TrailingEntries = 0
			c.start(first)
			c.ready(first)
			for i := range 6 {
				require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put(fmt.Sprint(i), string(make([]byte, 1<<20)))).Code)
			}
			require.NoError(t, first.node.replica.Load().Snapshot(context.Background()))
			proxy := newStallingProxy(t, 2<<20)
			joined := c.replacement("n2")
			joined.config.AdvertiseRaft = proxy.Addr().String()
			go proxy.run(joined.config.ListenRaft)
			c.start(joined)
			require.Eventually(t, func() bool {
				_, err := kvoncev1.NewClusterClient(first.conn).AddMember(context.Background(), &kvoncev1.AddMemberRequest{NodeId: "n2", RaftAddress: joined.config.AdvertiseRaft})
				return err == nil
			}, testTimeout, 50*time.Millisecond)
			require.Eventually(t, func() bool { return proxy.left.Load() < 0 }, testTimeout, time.Millisecond, "the transfer has started and stalled")
			require.Zero(t, joined.node.replica.Load().Stats().Restores)
			c.haltInTime(map[string]*netNode{"receiver": joined, "sender": first}[role], role)
		})
	}
}
