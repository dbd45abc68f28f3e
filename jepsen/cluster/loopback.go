//go:build linux

package cluster

import (
	"context"
	"debug/buildinfo"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// blackholeTimeout is how long a probe waits to confirm that a cut link drops traffic.
const blackholeTimeout = 300 * time.Millisecond

// loopback is the network backend with one proxy per ordered pair of nodes and per port. Clients
// use each node's client proxy.
type loopback struct {
	cluster  *Cluster
	run      *run
	proxies  map[pair][]*proxy.Proxy // from one node to another node's Raft port and client port
	dialMaps [localcluster.MaxNodes + 1]string
	cancel   context.CancelFunc
	wg       sync.WaitGroup
}

func (n *loopback) namespace(int) string { return "" }

func (n *loopback) environment(i int) []string { return []string{"KVNODE_DIAL_MAP=" + n.dialMaps[i]} }

// start starts the proxies. It rejects a kvnode binary that was built without the "faults" tag,
// because that binary would bypass the proxies.
func (n *loopback) start(context.Context) error {
	if err := checkFaultsTag(n.cluster.config.Binary); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	for p := range n.cluster.links.all {
		if p.from == 0 || p.to == 0 {
			continue
		}
		for _, target := range []string{n.cluster.nodes[p.to-1].RaftAddress(), n.cluster.nodes[p.to-1].ClientAddress()} {
			x, err := proxy.New(net.JoinHostPort(n.run.address(p.from), "0"), target)
			if err != nil {
				return err
			}
			n.proxies[p] = append(n.proxies[p], x)
			n.wg.Go(func() { n.cluster.recordFailure(x.Run(ctx)) })
			n.dialMaps[p.from] = strings.TrimPrefix(n.dialMaps[p.from]+","+target+"="+x.Addr(), ",")
		}
	}
	return nil
}

// checkFaultsTag returns an error unless the binary was built with the "faults" tag.
func checkFaultsTag(binary string) error {
	info, err := buildinfo.ReadFile(binary)
	if err != nil {
		return err
	}
	for _, s := range info.Settings {
		if s.Key == "-tags" && slices.Contains(strings.Split(s.Value, ","), "faults") {
			return nil
		}
	}
	return fmt.Errorf("cluster: %s must be built with -tags faults", binary)
}

func (n *loopback) close() error {
	if n.cancel != nil {
		n.cancel()
	}
	n.wg.Wait()
	return nil
}

// between returns the proxies for connections from p.from to p.to. There are no proxies for
// connections to the clients, because clients never accept connections.
func (n *loopback) between(p pair) []*proxy.Proxy {
	switch {
	case p.to == 0:
		return nil
	case p.from == 0:
		return []*proxy.Proxy{n.cluster.nodes[p.to-1].proxy}
	}
	return n.proxies[p]
}

func (n *loopback) supports(l Link) error {
	if l.Loss > 0 {
		return fmt.Errorf("cluster: packet loss on loopback: %w", errors.ErrUnsupported)
	}
	if l.Refuse {
		return fmt.Errorf("cluster: rejecting connections on loopback: %w", errors.ErrUnsupported)
	}
	return nil
}

// apply injects the faults of each changed link into connections opened by either endpoint. The
// faults affect the requests on connections that the sender opened, and the responses on
// connections that the receiver opened.
func (n *loopback) apply(_ context.Context, all map[pair]Link, changed []pair) (err error) {
	for _, p := range changed {
		back := pair{p.to, p.from}
		for _, x := range n.between(p) {
			err = errors.Join(err, setFlow(x, proxy.ToTarget, all[p]))
		}
		for _, x := range n.between(back) {
			err = errors.Join(err, setFlow(x, proxy.ToClient, all[p]))
		}
		for _, x := range slices.Concat(n.between(p), n.between(back)) {
			if x.Refuse(all[p].Reset || all[back].Reset); all[p].Reset {
				x.ResetAll()
			}
		}
	}
	return err
}

// setFlow applies the faults in l to one direction of a proxy, and keeps the proxy's other
// settings.
func setFlow(x *proxy.Proxy, d proxy.Direction, l Link) error {
	f := x.Flow(d)
	f.Cut, f.Delay, f.Jitter, f.Hold = l.Cut, l.Delay, l.Jitter, l.Hold
	return x.Set(d, f)
}

func (n *loopback) limit(_ context.Context, i, bytesPerSecond int) (err error) {
	for p := range n.cluster.links.all {
		if p.from != i && p.to != i {
			continue
		}
		for _, x := range n.between(p) {
			for _, d := range []proxy.Direction{proxy.ToTarget, proxy.ToClient} {
				f := x.Flow(d)
				f.BytesPerSecond = bytesPerSecond
				err = errors.Join(err, x.Set(d, f))
			}
		}
	}
	return err
}

// confirm probes the connections that use the link, regardless of which endpoint opens them. If
// either direction is cut, connection attempts must fail. Connections to a node that is not running
// are skipped.
func (n *loopback) confirm(ctx context.Context, p pair, l Link) error {
	holds := func(x *proxy.Proxy) bool { return x.Holding(proxy.ToTarget) }
	if l.Hold != "" && !slices.ContainsFunc(n.between(p), holds) {
		return fmt.Errorf("no traffic that contains %q is being held", l.Hold)
	}
	err := n.confirmDirection(ctx, p, proxy.ToTarget, l)
	return errors.Join(err, n.confirmDirection(ctx, pair{p.to, p.from}, proxy.ToClient, l))
}

// confirmDirection probes the connections from p.from to p.to. Traffic in direction d on those
// connections must behave as l specifies.
func (n *loopback) confirmDirection(ctx context.Context, p pair, d proxy.Direction, l Link) error {
	if p.to == 0 || !n.cluster.nodes[p.to-1].Running() {
		return nil
	}
	for _, x := range n.between(p) {
		if l.Cut && !x.Flow(d).Cut {
			return errNotBlocked
		}
		cut, timeout := x.Flow(proxy.ToTarget).Cut || x.Flow(proxy.ToClient).Cut, blackholeTimeout
		if !cut {
			timeout = probeInterval * healthyProbes
		}
		began := time.Now()
		switch closed, err := probeClose(ctx, x.Addr(), timeout); {
		case err != nil:
			return err
		case cut && closed:
			return errNotBlocked
		case !cut && !closed:
			return errBlocked
		case !cut && time.Since(began) < l.Delay:
			return fmt.Errorf("the measured delay is %v, expected at least %v", time.Since(began), l.Delay)
		}
	}
	return nil
}

// probeClose connects to the address, closes the sending side of the connection, and reports
// whether the peer closes the connection within the timeout.
func probeClose(ctx context.Context, address string, timeout time.Duration) (bool, error) {
	var d net.Dialer
	raw, err := d.DialContext(ctx, "tcp", address)
	if errors.Is(err, syscall.ECONNRESET) {
		return true, nil // the peer accepted the connection and closed it at once
	} else if err != nil {
		return false, err
	}
	c := raw.(*net.TCPConn)
	defer c.Close()
	if err := errors.Join(c.CloseWrite(), c.SetReadDeadline(time.Now().Add(timeout))); err != nil {
		return false, err
	}
	for b := make([]byte, 1024); ; {
		if _, err := c.Read(b); err != nil {
			return !errors.Is(err, os.ErrDeadlineExceeded), nil
		}
	}
}
