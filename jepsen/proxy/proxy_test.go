package proxy_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// waitTimeout limits the wait for an expected event. quietPeriod is how long a test waits to
// confirm that nothing happens.
const (
	waitTimeout = 30 * time.Second
	quietPeriod = 100 * time.Millisecond
)

// echo starts a TCP echo server and returns its address.
func echo(t *testing.T) (address string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			}()
		}
	}()
	return l.Addr().String()
}

func start(t *testing.T, target string) *proxy.Proxy {
	t.Helper()
	p, err := proxy.New("127.0.0.1:0", target)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- p.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-ended)
		require.Zero(t, p.Open())
	})
	return p
}

// peer is a client of the proxy.
type peer struct {
	t *testing.T
	*net.TCPConn
}

func connect(t *testing.T, p *proxy.Proxy) peer {
	t.Helper()
	c, err := net.Dial("tcp", p.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return peer{t, c.(*net.TCPConn)}
}

func (c peer) send(s string) {
	c.t.Helper()
	_, err := c.Write([]byte(s))
	require.NoError(c.t, err)
}

func (c peer) expect(s string) {
	c.t.Helper()
	require.NoError(c.t, c.SetReadDeadline(time.Now().Add(waitTimeout)))
	b := make([]byte, len(s))
	_, err := io.ReadFull(c, b)
	require.NoError(c.t, err)
	require.Equal(c.t, s, string(b))
}

func (c peer) expectNothing() {
	c.t.Helper()
	require.NoError(c.t, c.SetReadDeadline(time.Now().Add(quietPeriod)))
	n, err := c.Read(make([]byte, 1))
	require.ErrorIs(c.t, err, os.ErrDeadlineExceeded)
	require.Zero(c.t, n)
}

func (c peer) expectReset() {
	c.t.Helper()
	require.NoError(c.t, c.SetReadDeadline(time.Now().Add(waitTimeout)))
	_, err := io.Copy(io.Discard, c.TCPConn)
	require.ErrorIs(c.t, err, syscall.ECONNRESET)
}

// expectRejected checks that a new connection is reset. The reset may surface in the dial or in the
// first read.
func expectRejected(t *testing.T, p *proxy.Proxy) {
	t.Helper()
	c, err := net.Dial("tcp", p.Addr())
	if err != nil {
		require.ErrorIs(t, err, syscall.ECONNRESET)
		return
	}
	defer c.Close()
	peer{t, c.(*net.TCPConn)}.expectReset()
}

func (c peer) expectEcho() {
	c.t.Helper()
	c.send("hello")
	c.expect("hello")
}

func TestProxyForwardsDataAndPropagatesClose(t *testing.T) {
	p := start(t, echo(t))
	c := connect(t, p)
	c.expectEcho()
	require.NoError(t, c.CloseWrite())
	_, err := c.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF, "the close propagates to the target and back")
	require.Eventually(t, func() bool { return p.Open() == 0 }, waitTimeout, time.Millisecond)
	s := p.Stats()
	require.Equal(t, proxy.Stats{Passed: [2]int64{5, 5}}, s)
}

func TestChangingTargetAffectsOnlyNewConnections(t *testing.T) {
	p := start(t, echo(t))
	c := connect(t, p)
	c.expectEcho()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	p.Lead(l.Addr().String())
	connect(t, p)
	there, err := l.Accept()
	require.NoError(t, err)
	defer there.Close()
	c.expectEcho()
}

func TestDelayAddsLatency(t *testing.T) {
	t.Parallel()
	p := start(t, echo(t))
	c := connect(t, p)
	c.expectEcho()
	require.NoError(t, p.Set(proxy.ToTarget, proxy.Flow{Delay: 60 * time.Millisecond, Jitter: 20 * time.Millisecond}))
	require.NoError(t, p.Set(proxy.ToClient, proxy.Flow{Delay: 60 * time.Millisecond}))
	begin := time.Now()
	c.expectEcho()
	require.GreaterOrEqual(t, time.Since(begin), 120*time.Millisecond)

	require.NoError(t, p.Set(proxy.ToTarget, proxy.Flow{Delay: time.Hour}))
	c.send("late")
	c.expectNothing()
	p.Heal()
	c.expect("late")
}

func TestStallBuffersDataUntilHealed(t *testing.T) {
	t.Parallel()
	for _, way := range []proxy.Direction{proxy.ToTarget, proxy.ToClient} {
		t.Run(way.String(), func(t *testing.T) {
			p := start(t, echo(t))
			c := connect(t, p)
			c.expectEcho()
			require.NoError(t, p.Set(way, proxy.Flow{Stall: true}))
			c.send("kept")
			c.expectNothing()
			p.Heal()
			c.expect("kept")
		})
	}
}

// The data that Flow.Hold buffered is delivered after Heal, even though its sender has closed the
// connection. Data on other connections is delivered in the meantime.
func TestHoldStallsOnlyFirstMatchingConnection(t *testing.T) {
	var arrived bytes.Buffer
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	p := start(t, l.Addr().String())
	require.NoError(t, p.Set(proxy.ToTarget, proxy.Flow{Hold: "snapshot"}))
	first := connect(t, p)
	first.send("a snapshot, ")
	require.Eventually(t, func() bool { return p.Holding(proxy.ToTarget) }, waitTimeout, time.Millisecond)
	first.send("whole")
	require.NoError(t, first.Close())
	held, err := l.Accept()
	require.NoError(t, err)
	defer held.Close()

	second := connect(t, p)
	second.send("another snapshot")
	require.NoError(t, second.CloseWrite())
	passed, err := l.Accept()
	require.NoError(t, err)
	defer passed.Close()
	for _, c := range []net.Conn{passed, held} {
		_, err := io.Copy(&arrived, c)
		require.NoError(t, err)
		arrived.WriteString(". ")
		p.Heal()
	}
	require.Equal(t, "another snapshot. a snapshot, whole. ", arrived.String())
}

func TestCutDiscardsDataAndResetsAffectedConnections(t *testing.T) {
	t.Parallel()
	for _, way := range []proxy.Direction{proxy.ToTarget, proxy.ToClient} {
		t.Run(way.String(), func(t *testing.T) {
			p := start(t, echo(t))
			c, silent := connect(t, p), connect(t, p)
			c.expectEcho()
			silent.expectEcho()
			require.NoError(t, p.Set(way, proxy.Flow{Cut: true}))
			late := connect(t, p)
			late.send("lost")
			c.send("lost")
			require.Eventually(t, func() bool { return p.Open() == 3 && p.Stats().Discarded[way] == 4 }, waitTimeout, time.Millisecond)
			c.expectNothing()
			late.expectNothing()
			require.EqualValues(t, 4, p.Stats().Discarded[way], "the connection opened during the cut never reached the target")
			p.Heal()
			c.expectReset()
			late.expectReset()
			silent.expectEcho() // this connection lost no data, so it survives
			connect(t, p).expectEcho()
		})
	}
}

func TestProxyCanResetAllOpenConnections(t *testing.T) {
	p := start(t, echo(t))
	a, b := connect(t, p), connect(t, p)
	a.expectEcho()
	b.expectEcho()
	require.Equal(t, 2, p.ResetAll())
	a.expectReset()
	b.expectReset()
	require.EqualValues(t, 2, p.Stats().Reset)
	connect(t, p).expectEcho()
}

func TestRefusingProxyResetsOnlyNewConnections(t *testing.T) {
	p := start(t, echo(t))
	c := connect(t, p)
	c.expectEcho()
	p.Refuse(true)
	expectRejected(t, p)
	c.expectEcho()
	p.Heal()
	connect(t, p).expectEcho()
}

func TestBandwidthLimitSlowsTransfer(t *testing.T) {
	t.Parallel()
	p := start(t, echo(t))
	c := connect(t, p)
	require.NoError(t, p.Set(proxy.ToTarget, proxy.Flow{BytesPerSecond: 100_000}))
	text := string(make([]byte, 20_000))
	begin := time.Now()
	c.send(text)
	c.expect(text)
	require.GreaterOrEqual(t, time.Since(begin), 150*time.Millisecond)
}

// The request reaches the target, but its response is discarded and the connection is reset.
func TestDropLosesResponseButDeliversRequest(t *testing.T) {
	p := start(t, echo(t))
	c := connect(t, p)
	c.expectEcho()
	require.NoError(t, p.Set(proxy.ToClient, proxy.Flow{Drop: 1}))
	c.send("request")
	c.expectReset()
	s := p.Stats()
	require.EqualValues(t, len("hellorequest"), s.Passed[proxy.ToTarget])
	require.EqualValues(t, len("request"), s.Discarded[proxy.ToClient])
	require.EqualValues(t, 1, s.Dropped)
	p.Heal()
	connect(t, p).expectEcho()
}

// The fraction of connections that lose their response is close to Flow.Drop.
func TestDropRateMatchesProbability(t *testing.T) {
	p := start(t, echo(t))
	require.NoError(t, p.Set(proxy.ToClient, proxy.Flow{Drop: 0.5}))
	for range 100 {
		connect(t, p).send("request")
	}
	allResponded := func() bool {
		s := p.Stats()
		return s.Passed[proxy.ToClient]+s.Discarded[proxy.ToClient] == int64(100*len("request"))
	}
	require.Eventually(t, allResponded, waitTimeout, time.Millisecond)
	require.InDelta(t, 50, p.Stats().Dropped, 25)
}

func TestUnreachableTargetResetsConnection(t *testing.T) {
	p := start(t, freeport.Address(freeport.Block(t)+1)) // nothing listens on this port
	expectRejected(t, p)
}

func TestProxyRejectsInvalidFlows(t *testing.T) {
	p := start(t, echo(t))
	for _, f := range []proxy.Flow{
		{Delay: -1}, {Jitter: -1}, {BytesPerSecond: -1}, {Drop: 2}, {Drop: -1},
	} {
		require.Error(t, p.Set(proxy.ToTarget, f), "%+v", f)
	}
	require.Zero(t, p.Flow(proxy.ToTarget))
}
