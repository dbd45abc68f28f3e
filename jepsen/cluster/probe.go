//go:build linux

package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"
)

const (
	// probeInterval is the time between probe datagrams. cutProbes is the number of datagrams that
	// are sent to confirm that a link is cut.
	probeInterval = 5 * time.Millisecond
	cutProbes     = 30
	// healthyProbes is the maximum number of probes on a link that should work. It is high because
	// the machine may be busy.
	healthyProbes = 1000
	// minLoss is the lowest loss rate that probing can distinguish from no loss.
	minLoss = 0.05
	// lossProbes is the number of datagrams needed to measure loss reliably. lossBatch is how many
	// of them are in flight at a time.
	lossProbes = 400
	lossBatch  = 50
)

// errNotBlocked and errBlocked report a link that does not behave as configured.
var (
	errNotBlocked = errors.New("the link is not blocked")
	errBlocked    = errors.New("the link is blocked")
)

// confirm probes one direction of a link. It uses datagrams, so the result does not depend on the
// reverse direction or on the node's process.
func (n *netns) confirm(ctx context.Context, p pair, l Link) error {
	in, out, err := n.sockets(p)
	if err != nil {
		return err
	}
	defer in.Close()
	defer out.Close()
	switch {
	case l.Cut || l.Loss == 1:
		if anyArrives(ctx, in, out, cutProbes) {
			return errNotBlocked
		}
		return nil
	case l.Reset, l.Refuse:
		return n.confirmReset(p)
	case l.Loss >= minLoss:
		lost := 1 - float64(countArrivals(in, out, lossProbes))/lossProbes
		if lost < l.Loss/2 || lost > (1+l.Loss)/2 {
			return fmt.Errorf("sent %d packets and lost %.0f%%, expected %.0f%%", lossProbes, 100*lost, 100*l.Loss)
		}
		return nil
	case !anyArrives(ctx, in, out, healthyProbes):
		return errBlocked
	}
	return nil
}

// sockets opens a UDP socket at each endpoint of a link. Datagrams that are written to the "out"
// socket arrive at the "in" socket.
func (n *netns) sockets(p pair) (in, out *net.UDPConn, err error) {
	err = n.threadAt(p.to).do(func() (err error) {
		in, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.ParseIP(n.run.address(p.to))})
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	err = n.threadAt(p.from).do(func() (err error) {
		out, err = net.DialUDP("udp4", nil, in.LocalAddr().(*net.UDPAddr))
		return err
	})
	if err != nil {
		return nil, nil, errors.Join(err, in.Close())
	}
	return in, out, nil
}

// threadAt returns the thread in the namespace of node i, or the thread in the clients' namespace
// if i is 0.
func (n *netns) threadAt(i int) *thread {
	if i == 0 {
		return n.cluster.thread
	}
	return n.cluster.nodes[i-1].thread
}

// anyArrives sends up to maxProbes datagrams and reports whether one arrives.
func anyArrives(ctx context.Context, in, out *net.UDPConn, maxProbes int) bool {
	for range maxProbes {
		if ctx.Err() != nil {
			return false
		}
		_, _ = out.Write([]byte{1}) // If a firewall rule rejects the write, the datagram counts as lost.
		if arrives(in, probeInterval) {
			return true
		}
	}
	return false
}

func arrives(in *net.UDPConn, within time.Duration) bool {
	if in.SetReadDeadline(time.Now().Add(within)) != nil {
		return false
	}
	_, err := in.Read(make([]byte, 1))
	return err == nil
}

// countArrivals sends datagrams and returns how many arrive. It sends them in batches that fit in
// the receiver's socket buffer.
func countArrivals(in, out *net.UDPConn, probes int) (got int) {
	for sent := 1; sent <= probes; sent++ {
		_, _ = out.Write([]byte{1})
		for sent%lossBatch == 0 && arrives(in, 10*probeInterval) {
			got++
		}
	}
	return got
}

// confirmReset checks that a connection attempt over the link is rejected immediately.
func (n *netns) confirmReset(p pair) error {
	if p.to == 0 {
		return nil // clients do not accept connections
	}
	return n.threadAt(p.from).do(func() error {
		c, err := net.DialTimeout("tcp", n.cluster.nodes[p.to-1].ClientAddress(), time.Second)
		switch {
		case err == nil:
			return errors.Join(errNotBlocked, c.Close())
		case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ECONNRESET):
			return nil
		}
		return err
	})
}
