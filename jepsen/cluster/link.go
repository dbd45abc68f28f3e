//go:build linux

package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"
)

// Clients is the name of the link endpoint that represents all clients.
const Clients = "clients"

// Link describes the faults on traffic from one endpoint to another. The zero value is a healthy
// link.
type Link struct {
	// Cut silently drops all traffic.
	Cut bool
	// Loss is the probability that a packet is dropped, from 0 to 1 in steps of 0.001. It requires
	// Netns and the nft command.
	Loss float64
	// Reset resets new connections, and resets existing connections as soon as they carry data.
	// With the Netns backend, it requires the nft command.
	Reset bool
	// Refuse resets only new connections. It requires Netns and the nft command.
	Refuse bool
	// Delay adds a fixed latency, and Jitter adds a random latency. Both require the Loopback
	// backend. To delay client traffic, use (*Node).ClientProxy.
	Delay, Jitter time.Duration
	// Hold is a text to look for in the traffic. The first connection that carries this text is
	// stalled until the link is changed; see proxy.Flow. Hold requires the Loopback backend.
	Hold string
}

func (l Link) validate() error {
	if l.Loss < 0 || l.Loss > 1 || l.Delay < 0 || l.Jitter < 0 {
		return fmt.Errorf("cluster: invalid link %+v", l)
	}
	return nil
}

// pair identifies a link by the node numbers of its endpoints. Number 0 means the clients.
type pair struct{ from, to int }

// network is a backend that connects the nodes and injects faults between them.
type network interface {
	// The start method sets up the network, and the close method stops the network's background
	// goroutines.
	start(ctx context.Context) error
	close() error
	// namespace returns the name of node i's network namespace, or "" if the node shares this
	// process's namespace.
	namespace(i int) string
	// environment returns additional environment variables for node i.
	environment(i int) []string
	// supports returns an error wrapping errors.ErrUnsupported if the backend cannot inject one of
	// the faults that l describes.
	supports(l Link) error
	// apply updates each of the changed links to the state that the map specifies for it.
	apply(ctx context.Context, all map[pair]Link, changed []pair) error
	// limit limits the bandwidth to and from node i. Zero removes the limit.
	limit(ctx context.Context, i, bytesPerSecond int) error
	// confirm probes link p and returns an error if it does not behave as l specifies.
	confirm(ctx context.Context, p pair, l Link) error
	// confirmLimit returns an error if traffic to or from node i exceeds the given limit.
	confirmLimit(ctx context.Context, i, bytesPerSecond int) error
}

// links holds the configured state of all links.
type links struct {
	mu      sync.Mutex
	all     map[pair]Link
	limited map[int]int // bandwidth limit in bytes/s, by node number
}

// linkStates returns a copy of the current state of all links.
func (c *Cluster) linkStates() map[pair]Link {
	c.links.mu.Lock()
	defer c.links.mu.Unlock()
	return maps.Clone(c.links.all)
}

// Change calls the given function for every ordered pair of endpoints, and sets the link between
// them to the function's result. An endpoint is a node ID or the constant Clients. If Change fails
// partway, the state of the links is undefined until Heal is called.
func (c *Cluster) Change(ctx context.Context, change func(from, to string, current Link) Link) error {
	c.links.mu.Lock()
	defer c.links.mu.Unlock()
	wanted := maps.Clone(c.links.all)
	var changed []pair
	for p, current := range c.links.all {
		l := change(c.endID(p.from), c.endID(p.to), current)
		if err := errors.Join(l.validate(), c.network.supports(l)); err != nil {
			return err
		}
		if l != current {
			wanted[p] = l
			changed = append(changed, p)
		}
	}
	if len(changed) == 0 {
		return nil
	}
	c.links.all = wanted
	return c.network.apply(ctx, maps.Clone(wanted), changed)
}

// Limit limits the bandwidth to and from a node, in each direction. Zero removes the limit. With
// Loopback the limit applies per connection.
func (c *Cluster) Limit(ctx context.Context, id string, bytesPerSecond int) error {
	n := c.Node(id)
	if n == nil || bytesPerSecond < 0 {
		return fmt.Errorf("cluster: invalid limit of node %q: %d bytes per second", id, bytesPerSecond)
	}
	c.links.mu.Lock()
	defer c.links.mu.Unlock()
	c.links.limited[n.number] = bytesPerSecond
	return c.network.limit(ctx, n.number, bytesPerSecond)
}

// Heal removes all faults from links and client proxies. It does not restart or resume processes.
func (c *Cluster) Heal(ctx context.Context) error {
	for _, n := range c.nodes {
		n.proxy.Heal()
	}
	c.links.mu.Lock()
	defer c.links.mu.Unlock()
	var changed []pair
	for p := range c.links.all {
		c.links.all[p] = Link{}
		changed = append(changed, p)
	}
	err := c.network.apply(ctx, maps.Clone(c.links.all), changed)
	for i := range c.links.limited {
		err = errors.Join(err, c.network.limit(ctx, i, 0))
		delete(c.links.limited, i)
	}
	return err
}

// Confirm probes all links and returns an error for each link that does not behave as configured: a
// cut link that passes traffic, a healed link that passes no traffic, or a node that exceeds its
// bandwidth limit. Bandwidth limits are probed last, because probing them saturates the links.
func (c *Cluster) Confirm(ctx context.Context) error {
	err := forEachParallel(c.linkStates(), func(p pair, l Link) error {
		if err := c.network.confirm(ctx, p, l); err != nil {
			return fmt.Errorf("from %s to %s: %w", c.endID(p.from), c.endID(p.to), err)
		}
		return nil
	})
	c.links.mu.Lock()
	limited := maps.Clone(c.links.limited)
	c.links.mu.Unlock()
	return errors.Join(err, forEachParallel(limited, func(i, bytesPerSecond int) error {
		if bytesPerSecond == 0 {
			return nil
		}
		return c.network.confirmLimit(ctx, i, bytesPerSecond)
	}))
}

// forEachParallel calls f concurrently for each entry of a map, and joins the errors.
func forEachParallel[K comparable, V any](all map[K]V, f func(K, V) error) (err error) {
	errs := make(chan error, len(all))
	for k, v := range all {
		go func() { errs <- f(k, v) }()
	}
	for range all {
		err = errors.Join(err, <-errs)
	}
	return err
}

func (c *Cluster) endID(i int) string {
	if i == 0 {
		return Clients
	}
	return c.nodes[i-1].ID()
}
