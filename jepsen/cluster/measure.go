//go:build linux

package cluster

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The measurements in this file check only that operations take at least a minimum time while a
// fault is active. Checking a maximum time would be unreliable on a busy machine.

const (
	// measureTimeout is the timeout of one measurement.
	measureTimeout = 10 * time.Second
	// rateRequests is the number of requests in a rate measurement. It is large enough to
	// distinguish a connection that is limited to a few KB/s from a connection that is slow because
	// the machine is busy.
	rateRequests = 8
	// limitBurst is the burst size of a bandwidth limit, in bytes.
	limitBurst = 32 << 10
	// datagramSize is the size in bytes of the datagrams that saturate a link.
	datagramSize = 1400
)

// RoundTrip measures the round-trip time through the client proxy. It closes the sending side of a
// new connection and waits for the node to close the other side.
func (n *Node) RoundTrip(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	closed, err := probeClose(ctx, n.ProxyAddress(), measureTimeout)
	if err == nil && !closed {
		err = errBlocked
	}
	return time.Since(began), err
}

// ConfirmRate returns an error if the node sends more than bytesPerSecond through its client proxy.
func (n *Node) ConfirmRate(ctx context.Context, bytesPerSecond int) error {
	rate, err := n.rate(ctx)
	if err == nil && rate > float64(bytesPerSecond) {
		err = fmt.Errorf("received %.0f bytes/s from %s, above the limit of %d", rate, n.ID(), bytesPerSecond)
	}
	return err
}

// rate measures the throughput from the node through its client proxy, by keeping a single
// connection busy.
func (n *Node) rate(ctx context.Context) (bytesPerSecond float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	var received atomic.Int64
	conn, err := grpc.NewClient("passthrough:///"+n.ProxyAddress(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			var d net.Dialer
			c, err := d.DialContext(ctx, "tcp", address)
			return &countedConn{c, &received}, err
		}))
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	began := time.Now()
	var group errgroup.Group
	for range rateRequests {
		group.Go(func() error {
			_, err := kvoncev1.NewClusterClient(conn).Status(ctx, &kvoncev1.StatusRequest{}, grpc.WaitForReady(true))
			return err
		})
	}
	err = group.Wait()
	return float64(received.Load()) / time.Since(began).Seconds(), err
}

// countedConn counts the bytes read from a connection.
type countedConn struct {
	net.Conn
	received *atomic.Int64
}

func (c *countedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.received.Add(int64(n))
	return n, err
}

// confirmLimit measures only a client connection, because all of the node's connections have the
// same limit.
func (n *loopback) confirmLimit(ctx context.Context, i, bytesPerSecond int) error {
	return n.cluster.nodes[i-1].ConfirmRate(ctx, bytesPerSecond)
}

// confirmLimit saturates the node's virtual interface, first inbound and then outbound.
func (n *netns) confirmLimit(ctx context.Context, i, bytesPerSecond int) error {
	for _, p := range []pair{{0, i}, {i, 0}} {
		if err := n.saturate(ctx, p, bytesPerSecond); err != nil {
			return fmt.Errorf("from %s to %s: %w", n.cluster.endID(p.from), n.cluster.endID(p.to), err)
		}
	}
	return nil
}

// saturate sends one burst, plus the amount of data that the limit allows in 125 ms. It checks that
// the data does not arrive faster than the limit allows.
func (n *netns) saturate(ctx context.Context, p pair, bytesPerSecond int) error {
	in, out, err := n.sockets(p)
	if err != nil {
		return err
	}
	defer in.Close()
	defer out.Close()
	began := time.Now()
	for range (limitBurst+bytesPerSecond/8)/datagramSize + 1 {
		_, _ = out.Write(make([]byte, datagramSize)) // a failed write counts as a lost datagram
	}
	var last time.Duration
	received := 0
	for ctx.Err() == nil && arrives(in, 20*probeInterval) {
		received += datagramSize
		last = time.Since(began)
	}
	minDuration := time.Duration(float64(received-limitBurst) / float64(bytesPerSecond) * float64(time.Second))
	switch {
	case minDuration <= 0:
		return fmt.Errorf("only %d bytes were received", received)
	case last < minDuration:
		return fmt.Errorf("received %d bytes in %v, expected it to take at least %v", received, last, minDuration)
	}
	return nil
}
