//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// linkFault returns a fault that applies l to each link for which the selects function returns
// true. That function receives the IDs of the chosen nodes and of both ends of the link.
func linkFault(name string, who chooser, l cluster.Link, selects func(hit []string, from, to string) bool) Fault {
	return Fault{
		Name: name, Choose: who,
		Inject: func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
			hit := ids(nodes)
			return e.Cluster.Change(ctx, func(from, to string, now cluster.Link) cluster.Link {
				if selects(hit, from, to) {
					return l
				}
				return now
			})
		},
		Confirm: func(ctx context.Context, e *Env, _ []*cluster.Node) error { return e.Cluster.Confirm(ctx) },
		Heal:    func(ctx context.Context, e *Env, _ []*cluster.Node) error { return e.Cluster.Heal(ctx) },
	}
}

var cut = cluster.Link{Cut: true}

// betweenNodes reports whether a link connects two nodes, rather than a node and the clients.
func betweenNodes(from, to string) bool { return from != cluster.Clients && to != cluster.Clients }

// into is a link selector that matches the links from the other nodes to the chosen nodes. The
// outOf selector matches the reverse direction.
func into(hit []string, from, to string) bool {
	return betweenNodes(from, to) && slices.Contains(hit, to) && !slices.Contains(hit, from)
}

func outOf(hit []string, from, to string) bool { return into(hit, to, from) }

func acrossPartition(hit []string, from, to string) bool {
	return into(hit, from, to) || outOf(hit, from, to)
}

// Isolate partitions a node from all other nodes. Clients can still reach it.
func Isolate(who chooser) Fault { return linkFault("isolate", who, cut, acrossPartition) }

// Halves splits the cluster into a minority, which includes the leader, and a majority.
func Halves() Fault { return linkFault("halves", Minority, cut, acrossPartition) }

// Deaf drops all traffic that other nodes send to the chosen node. The chosen node can still send.
func Deaf(who chooser) Fault { return linkFault("deaf", who, cut, into) }

// Mute drops all traffic that the chosen node sends to other nodes. The chosen node can still
// receive.
func Mute(who chooser) Fault { return linkFault("mute", who, cut, outOf) }

// ResetLinks resets the existing and new connections from other nodes to a node. The opposite
// direction stays open, because the resets themselves must get through.
func ResetLinks(who chooser) Fault {
	return linkFault("reset-links", who, cluster.Link{Reset: true}, into)
}

// CutClients partitions a node from the clients, but not from other nodes.
func CutClients(who chooser) Fault {
	return linkFault("cut-clients", who, cut, func(hit []string, from, to string) bool {
		return !betweenNodes(from, to) && (slices.Contains(hit, from) || slices.Contains(hit, to))
	})
}

// Ring arranges the nodes in a ring, so that each node can reach only its neighbors. Every node
// sees a majority, but no two nodes see the same majority. With three nodes, no link is cut.
func Ring() Fault {
	return linkFault("ring", Everyone, cut, func(hit []string, from, to string) bool {
		n := len(hit)
		d := (slices.Index(hit, from) - slices.Index(hit, to) + n) % n
		return betweenNodes(from, to) && min(d, n-d) > (n/2+1)/2
	})
}

// allNodeLinks selects all links between nodes.
func allNodeLinks(_ []string, from, to string) bool { return betweenNodes(from, to) }

// Loss drops packets between all nodes with the given probability, which must be at least 5%. It
// requires the network namespace backend.
func Loss(probability float64) Fault {
	return linkFault("loss", Everyone, cluster.Link{Loss: probability}, allNodeLinks)
}

// Delay adds latency to all traffic between nodes. It requires the loopback backend.
func Delay(d, jitter time.Duration) Fault {
	return linkFault("delay", Everyone, cluster.Link{Delay: d, Jitter: jitter}, allNodeLinks)
}

// healPartitions restores all cut links between nodes, and leaves other faults in place.
func healPartitions(ctx context.Context, e *Env) error {
	return e.Cluster.Change(ctx, func(from, to string, now cluster.Link) cluster.Link {
		now.Cut = now.Cut && !betweenNodes(from, to)
		return now
	})
}

// Bandwidth limits the rate at which nodes send and receive.
func Bandwidth(bytesPerSecond int) Fault {
	f := linkFault("bandwidth", Everyone, cluster.Link{}, allNodeLinks)
	f.Inject = each(func(ctx context.Context, e *Env, n *cluster.Node) error {
		return e.Cluster.Limit(ctx, n.ID(), bytesPerSecond)
	})
	return f
}

// proxyFault returns a fault in the proxies between clients and nodes. The fault counts as
// confirmed only when the confirm function succeeds for every node.
func proxyFault(name string, change func(*proxy.Proxy) error, confirm func(context.Context, *cluster.Node) error) Fault {
	return Fault{
		Name: name, Choose: Everyone,
		Inject:  each(func(_ context.Context, _ *Env, n *cluster.Node) error { return change(n.ClientProxy()) }),
		Confirm: each(func(ctx context.Context, _ *Env, n *cluster.Node) error { return confirm(ctx, n) }),
		Heal:    each(func(_ context.Context, _ *Env, n *cluster.Node) error { n.ClientProxy().Heal(); return nil }),
	}
}

// connectionFault returns a proxy fault that affects arbitrary client connections. The fault is
// confirmed once it has affected at least one connection.
func connectionFault(name string, change func(*proxy.Proxy) error, affected func(proxy.Stats) int64) Fault {
	f := proxyFault(name, change, nil)
	count := func(nodes []*cluster.Node) (sum int64) {
		for _, n := range nodes {
			sum += affected(n.ClientProxy().Stats())
		}
		return sum
	}
	var before int64
	inject := f.Inject
	f.Inject = func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
		before = count(nodes)
		return inject(ctx, e, nodes)
	}
	f.Confirm = func(_ context.Context, _ *Env, nodes []*cluster.Node) error {
		if count(nodes) == before {
			return fmt.Errorf("%s affected no connection", name)
		}
		return nil
	}
	return f
}

// DropAnswers drops responses to clients with the given probability. The request takes effect, and
// the connection is closed.
func DropAnswers(probability float64) Fault {
	return connectionFault("drop-answers", func(p *proxy.Proxy) error {
		return p.Set(proxy.ToClient, proxy.Flow{Drop: probability})
	}, func(s proxy.Stats) int64 { return s.Dropped })
}

// ResetClients resets all client connections.
func ResetClients() Fault {
	return connectionFault("reset-clients", func(p *proxy.Proxy) error { p.ResetAll(); return nil }, func(s proxy.Stats) int64 { return s.Reset })
}

// SlowClients adds latency to all traffic to and from clients.
func SlowClients(delay, jitter time.Duration) Fault {
	return proxyFault("slow-clients", func(p *proxy.Proxy) error {
		flow := proxy.Flow{Delay: delay, Jitter: jitter}
		return errors.Join(p.Set(proxy.ToTarget, flow), p.Set(proxy.ToClient, flow))
	}, func(ctx context.Context, n *cluster.Node) error {
		took, err := n.RoundTrip(ctx)
		if err == nil && took < 2*delay {
			err = fmt.Errorf("%s responded after %v, expected at least %v", n.ID(), took, 2*delay)
		}
		return err
	})
}

// SlowReaders limits how fast clients read from each connection, so that responses queue up on the
// nodes.
func SlowReaders(bytesPerSecond int) Fault {
	return proxyFault("slow-readers", func(p *proxy.Proxy) error {
		return p.Set(proxy.ToClient, proxy.Flow{BytesPerSecond: bytesPerSecond})
	}, func(ctx context.Context, n *cluster.Node) error { return n.ConfirmRate(ctx, bytesPerSecond) })
}
