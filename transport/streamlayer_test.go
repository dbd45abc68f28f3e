package transport

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// fakeHellos implements Hellos. It rejects the nodes that the test specifies.
type fakeHellos struct {
	id string

	mu      sync.Mutex
	rejects map[string]string // rejection reason, by node ID
	learned map[string]string // address, by node ID
}

func (n *fakeHellos) Local() *kvoncev1.PeerHello { return &kvoncev1.PeerHello{NodeId: n.id} }

func (n *fakeHellos) Check(remote *kvoncev1.PeerHello) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if reason := n.rejects[remote.GetNodeId()]; reason != "" {
		return errors.New(reason)
	}
	return nil
}

func (n *fakeHellos) reject(id, reason string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rejects = map[string]string{id: reason}
}

func (n *fakeHellos) Learned(remote *kvoncev1.PeerHello, addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.learned == nil {
		n.learned = make(map[string]string)
	}
	n.learned[remote.GetNodeId()] = addr
}

func (n *fakeHellos) knows(id string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.learned[id]
}

// layer is a running stream layer.
type layer struct {
	*StreamLayer
	node *fakeHellos
	port string
	log  *lockedbuffer.Buffer
}

// lines counts the occurrences of a text in the layer's log.
func (l layer) lines(with string) int { return strings.Count(l.log.String(), with) }

// runLayer runs a stream layer until the end of the test.
func runLayer(t *testing.T, n *fakeHellos, o StreamOptions) layer {
	t.Helper()
	return runLayerWithin(t, n, o, handshakeTimeout)
}

func runLayerWithin(t *testing.T, n *fakeHellos, o StreamOptions, handshake time.Duration) layer {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	log := new(lockedbuffer.Buffer)
	o.Logger = slog.New(slog.NewTextHandler(log, nil))
	l := NewStreamLayer(lis, "advertised:4200", n, o)
	l.handshakeTimeout = handshake
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- l.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-ended)
		l.mu.Lock()
		defer l.mu.Unlock()
		require.Empty(t, l.conns)
	})
	return layer{StreamLayer: l, node: n, port: lis.Addr().String(), log: log}
}

func (l layer) dial(to layer) (net.Conn, error) {
	return l.Dial(raft.ServerAddress(to.port), testTimeout)
}

// dialIdle opens n connections and sends nothing on them.
func dialIdle(t *testing.T, port string, n int) []net.Conn {
	t.Helper()
	conns := make([]net.Conn, n)
	for i := range conns {
		c, err := net.Dial("tcp", port)
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		conns[i] = c
	}
	return conns
}

func echo(t *testing.T, dialled, accepted net.Conn) {
	t.Helper()
	buf := make([]byte, 4)
	_, err := dialled.Write([]byte("ping"))
	require.NoError(t, err)
	_, err = io.ReadFull(accepted, buf)
	require.NoError(t, err)
	_, err = accepted.Write([]byte("pong"))
	require.NoError(t, err)
	_, err = io.ReadFull(dialled, buf)
	require.NoError(t, err)
	require.Equal(t, "pong", string(buf))
}

func TestDialAndAccept(t *testing.T) {
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "b"}, StreamOptions{})
	b.Open()
	require.Equal(t, "advertised:4200", b.Addr().String())
	dialled, err := a.dial(b)
	require.NoError(t, err)
	accepted, err := b.Accept()
	require.NoError(t, err)
	echo(t, dialled, accepted)
	require.Equal(t, b.port, a.node.knows("b"))
	require.Equal(t, "127.0.0.1", hostOf(accepted.RemoteAddr()))
	require.Equal(t, accepted.RemoteAddr().String(), b.node.knows("a"))
	require.NoError(t, dialled.Close())
	_, err = accepted.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	require.NoError(t, accepted.Close())
}

// The dialing side learns which node rejected the connection and why.
func TestDialReportsHandshakeRejection(t *testing.T) {
	tests := []struct {
		name   string
		a, b   map[string]string
		closed bool
		want   RejectedError
	}{
		{"by the remote", nil, map[string]string{"a": "replaced folder"}, false, RejectedError{Reason: "replaced folder"}},
		{"by the dialling side", map[string]string{"b": "other cluster"}, nil, false, RejectedError{Reason: "other cluster", Local: true}},
		{"by both", map[string]string{"b": "x"}, map[string]string{"a": "y"}, false, RejectedError{Reason: "y"}},
		{"not started", nil, nil, true, RejectedError{Reason: "the node has not started yet"}},
		{"long text", nil, map[string]string{"a": strings.Repeat("é", 5000)}, false, RejectedError{Reason: strings.Repeat("é", 512)}},
		{"odd text", nil, map[string]string{"a": "\xff!"}, false, RejectedError{Reason: "!"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			a := runLayer(t, &fakeHellos{id: "a", rejects: tt.a}, StreamOptions{})
			b := runLayer(t, &fakeHellos{id: "b", rejects: tt.b}, StreamOptions{})
			if !tt.closed {
				b.Open()
			}
			tt.want.Address = b.port
			_, forRaft := a.dial(b)
			_, forCalls := a.DialCalls(t.Context(), b.port)
			for _, err := range []error{forRaft, forCalls} {
				var refused *RejectedError
				require.ErrorAs(t, err, &refused)
				require.Equal(t, tt.want, *refused)
				require.Contains(t, err.Error(), tt.want.Reason)
			}
			require.Empty(t, a.node.knows("b"))
		})
	}
}

// Recheck closes both inbound and outbound connections to a peer that is no longer accepted.
func TestRecheckClosesConnectionsOfRejectedPeer(t *testing.T) {
	here, there, other := runLayer(t, &fakeHellos{id: "here"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "there"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "other"}, StreamOptions{})
	here.Open()
	there.Open()
	other.Open()
	dialled, err := here.dial(there)
	require.NoError(t, err)
	_, err = there.dial(here)
	require.NoError(t, err)
	accepted, err := here.Accept()
	require.NoError(t, err)
	stays, err := here.dial(other)
	require.NoError(t, err)
	end, err := other.Accept()
	require.NoError(t, err)

	here.Recheck()
	echo(t, stays, end)
	here.node.reject("there", "too old")
	here.Recheck()
	for _, c := range []net.Conn{dialled, accepted} {
		_, err := c.Read(make([]byte, 1))
		require.ErrorIs(t, err, net.ErrClosed)
	}
	echo(t, stays, end)
	_, err = here.dial(there)
	require.ErrorContains(t, err, "too old")
}

// TLS may become required during a handshake. Recheck skips connections that are still in their
// handshake, so the handshake itself must reject them.
func TestHandshakeRejectsPlaintextOnceTLSIsRequired(t *testing.T) {
	refusing := StreamOptions{Allowed: func(net.Conn) bool { return false }}
	here, there := runLayer(t, &fakeHellos{id: "here"}, refusing), runLayer(t, &fakeHellos{id: "there"}, StreamOptions{})
	here.Open()
	there.Open()
	_, err := here.dial(there)
	require.ErrorContains(t, err, errTLSRequired.Error())
	c, err := there.dial(here)
	require.NoError(t, err)
	_, err = c.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
}

func TestUnknownProtocolOrPurposeIsRejected(t *testing.T) {
	b := runLayer(t, &fakeHellos{id: "b"}, StreamOptions{})
	b.Open()
	for name, hello := range map[string]*kvoncev1.PeerHello{
		`node "" uses handshake protocol 9, want 1`: {Protocol: 9, Purpose: kvoncev1.PeerHello_RAFT},
		"unknown purpose 0":                         {Protocol: PeerProtocol},
	} {
		c := dialIdle(t, b.port, 1)[0]
		require.NoError(t, writeHello(c, hello))
		got, err := readHello(c)
		require.NoError(t, err)
		require.Equal(t, name, got.GetRefusal())
		_, err = c.Read(make([]byte, 1))
		require.Error(t, err)
	}
}

// A node responds to probes before Open, and even to a peer whose Raft connections it would reject.
func TestProbeSucceedsEvenIfRaftConnectionWouldBeRejected(t *testing.T) {
	a := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{})
	b := runLayer(t, &fakeHellos{id: "b", rejects: map[string]string{"a": "no"}}, StreamOptions{})
	got, err := a.Probe(t.Context(), b.port)
	require.NoError(t, err)
	require.Equal(t, "b", got.GetNodeId())
	require.Equal(t, kvoncev1.PeerHello_PROBE, got.GetPurpose())
	require.Empty(t, b.node.knows("a"))
	require.Empty(t, a.node.knows("b"))
	require.Zero(t, b.lines("rejected"))
}

func TestDialUsesMappedAddress(t *testing.T) {
	b := runLayer(t, &fakeHellos{id: "b"}, StreamOptions{})
	b.Open()
	a := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{DialMap: func(addr string) string {
		require.Equal(t, "b.example:4200", addr)
		return b.port
	}})
	_, err := a.Dial("b.example:4200", testTimeout)
	require.NoError(t, err)
	_, err = b.Accept()
	require.NoError(t, err)
	require.Equal(t, "b.example:4200", a.node.knows("b"))
}

// Idle connections do not lock out real peers, even when their number exceeds maxPendingHandshakes.
func TestIdleRaftConnectionsDoNotBlockPeers(t *testing.T) {
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayerWithin(t, &fakeHellos{id: "b"}, StreamOptions{}, time.Hour)
	b.Open()
	silent := dialIdle(t, b.port, 300)
	dialled, err := a.dial(b)
	require.NoError(t, err)
	accepted, err := b.Accept()
	require.NoError(t, err)
	echo(t, dialled, accepted)

	require.NoError(t, silent[0].SetReadDeadline(time.Now().Add(testTimeout)))
	_, err = silent[0].Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF, "the oldest connection was evicted")
	require.Eventually(t, func() bool { return b.lines("raft connection rejected") == 1 }, testTimeout, time.Millisecond)
}

func TestIdleConnectionIsClosedAfterHandshakeTimeout(t *testing.T) {
	b := runLayerWithin(t, &fakeHellos{id: "b"}, StreamOptions{}, 20*time.Millisecond)
	c := dialIdle(t, b.port, 1)[0]
	require.NoError(t, c.SetReadDeadline(time.Now().Add(testTimeout)))
	_, err := c.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
}

// A connection that Raft does not accept in time is closed, so that the dialer does not wait
// forever.
func TestUnacceptedConnectionIsClosed(t *testing.T) {
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayerWithin(t, &fakeHellos{id: "b"}, StreamOptions{}, 20*time.Millisecond)
	b.Open()
	// The short timeout also limits the handshake, which a busy machine can miss.
	var c net.Conn
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		var err error
		c, err = a.dial(b)
		require.NoError(t, err)
	}, testTimeout, time.Millisecond)
	require.NoError(t, c.SetReadDeadline(time.Now().Add(testTimeout)))
	_, err := c.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	require.NoError(t, c.Close())
}

// Connections that use another protocol are closed immediately, and only the first such connection
// is logged.
func TestNonRaftConnectionIsClosed(t *testing.T) {
	b := runLayer(t, &fakeHellos{id: "b"}, StreamOptions{})
	for _, garbage := range []string{"GET / HTTP/1.1\r\nHost: b\r\n\r\n", "\x16\x03\x01\x02\x00\x01", "KVR1\xff\xff\xff\xff", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"} {
		c := dialIdle(t, b.port, 1)[0]
		_, err := io.WriteString(c, garbage)
		require.NoError(t, err)
		require.NoError(t, c.SetReadDeadline(time.Now().Add(testTimeout)))
		_, err = c.Read(make([]byte, 1))
		require.Error(t, err)
		require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
	}
	require.Eventually(t, func() bool { return b.lines("rejected") == 1 }, testTimeout, time.Millisecond)
}

func TestDialAndProbeTimeOut(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0") // The kernel accepts connections on this port, but nothing responds.
	require.NoError(t, err)
	defer func() { require.NoError(t, lis.Close()) }()
	a := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{})
	_, err = a.Dial(raft.ServerAddress(lis.Addr().String()), 20*time.Millisecond)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	_, err = a.Probe(ctx, lis.Addr().String())
	require.ErrorIs(t, err, context.DeadlineExceeded)
}

func TestDialFailsWithoutListener(t *testing.T) {
	a := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{})
	_, err := a.Dial(raft.ServerAddress(freeport.Address(freeport.Block(t)+1)), testTimeout)
	require.Error(t, err)
}

// Closing the stream layer unblocks a call to Accept, a call to Dial that is in its handshake, and
// reads on inbound and outbound connections.
func TestCloseUnblocksEverything(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { require.NoError(t, lis.Close()) }()
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "b"}, StreamOptions{})
	a.Open()
	b.Open()
	dialled, err := a.dial(b)
	require.NoError(t, err)
	_, err = b.Accept()
	require.NoError(t, err)
	_, err = b.dial(a)
	require.NoError(t, err)
	accepted, err := a.Accept()
	require.NoError(t, err)

	ended := make(chan error, 4)
	go func() { _, err := a.Accept(); ended <- err }()
	go func() { _, err := a.Dial(raft.ServerAddress(lis.Addr().String()), time.Hour); ended <- err }()
	go func() { _, err := dialled.Read(make([]byte, 1)); ended <- err }()
	go func() { _, err := accepted.Read(make([]byte, 1)); ended <- err }()
	c, err := lis.Accept() // the dial has started
	require.NoError(t, err)
	require.NoError(t, a.Close())
	for range cap(ended) {
		require.Error(t, <-ended)
	}
	require.NoError(t, c.Close())
	_, err = a.dial(b)
	require.Error(t, err, "nothing is dialled after Close")
	require.NoError(t, a.Close())
}

// A leader has several connections open, so it is reported as lost only when the last one closes.
func TestPeerIsReportedLostWhenLastConnectionCloses(t *testing.T) {
	lost := make(chan string, 9)
	a := runLayer(t, &fakeHellos{id: "n1"}, StreamOptions{})
	b := runLayer(t, &fakeHellos{id: "n2"}, StreamOptions{Lost: func(id string) { lost <- id }})
	b.Open()
	var accepted []net.Conn
	for range 2 {
		_, err := a.dial(b)
		require.NoError(t, err)
		c, err := b.Accept()
		require.NoError(t, err)
		accepted = append(accepted, c)
	}
	require.NoError(t, accepted[0].Close())
	require.True(t, b.Connected("n1"))
	require.Empty(t, lost)
	require.NoError(t, accepted[1].Close())
	require.Equal(t, "n1", <-lost)
	require.False(t, b.Connected("n1"))
	require.Empty(t, lost)
}
