package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	probeTimeout = 2 * time.Second // timeout for one round of probes
	// exitTime is the maximum time that the kernel is expected to take to close the connections and
	// port of an exiting process.
	exitTime = 50 * time.Millisecond
)

// Probe implements replica.Peers.
func (p *Peers) Probe(ctx context.Context, id string) error {
	_, err := p.Layer.ProbeNode(ctx, id)
	return err
}

// Verify implements replica.Peers.
func (p *Peers) Verify(ctx context.Context, id, address string) error {
	h, err := p.Layer.Probe(ctx, address)
	if err != nil {
		return fmt.Errorf("node %s does not respond at %s: %w", id, address, err)
	}
	own := p.Local()
	foreign := string(h.GetClusterIncarnation()) != string(own.GetClusterIncarnation())
	switch {
	case h.GetNodeId() != id:
		return fmt.Errorf("the process at %s is node %s, not %s", address, h.GetNodeId(), id)
	case foreign && (len(h.GetClusterIncarnation()) > 0 || len(h.GetFolders()) > 0):
		return fmt.Errorf("node %s belongs to another cluster", id)
	case !h.GetBootstrapped():
		return fmt.Errorf("node %s is waiting to bootstrap its --initial-cluster; restart it with --join", id)
	case id == own.GetNodeId() && bytes.Equal(h.GetFolderIncarnation(), own.GetFolderIncarnation()):
		return nil
	}
	return p.Check(h)
}

// FeatureLevel implements replica.Peers.
func (p *Peers) FeatureLevel(ctx context.Context, s raft.Server) (uint64, error) {
	if string(s.ID) == p.config.ID {
		return uint64(p.Local().GetFeatureLevel()), nil
	}
	h, err := p.Layer.ProbeNode(ctx, string(s.ID))
	if err != nil {
		return 0, err
	}
	return uint64(h.GetFeatureLevel()), p.Check(h)
}

// NewAddress implements replica.Peers. The configured address is kept while the member responds
// there, because it may be a name that the operator prefers.
func (p *Peers) NewAddress(ctx context.Context, s raft.Server) string {
	id, listed := string(s.ID), string(s.Address)
	likely := p.addresses.Of(id)
	if len(likely) == 0 || likely[0] == listed {
		return ""
	}
	if p.Verify(ctx, id, likely[0]) != nil {
		return ""
	}
	if p.Verify(ctx, id, listed) == nil { // checked last, because probing a dead host can use up the whole timeout
		p.addresses.Found(id, listed)
		return ""
	}
	return likely[0]
}

// Exited implements replica.Peers. A process has exited if its connections are closed and its port
// refuses new ones. If the whole host is lost, neither happens. A node that is still connected
// counts as responding, because its last messages may not have been read yet.
func (p *Peers) Exited(ctx context.Context, id string) (exited, responds bool) {
	ctx, cancel := context.WithTimeout(ctx, exitTime)
	defer cancel()
	addresses := p.addresses.Of(id) // the list starts with the last known address
	for ; ctx.Err() == nil && len(addresses) > 0; time.Sleep(time.Millisecond) {
		if p.Layer.Connected(id) {
			continue
		}
		_, err := p.Layer.Probe(ctx, addresses[0])
		if exited, responds = errors.Is(err, syscall.ECONNREFUSED), err == nil; exited || responds {
			return exited, responds
		}
	}
	return false, p.Layer.Connected(id)
}

// disconnected is called when the last connection from a node closes.
func (p *Peers) disconnected(id string) {
	if k := p.serving.Load(); k != nil {
		k.PeerDisconnected(context.Background(), id)
	}
}

// probeMembers probes every known address of the other members, verifies each node that responds,
// and returns the hello messages that pass verification. At startup, this detects an outdated data
// directory or a successor cluster before any peer relies on this node. Peers that do not respond
// are checked when they connect. Non-voters are included, because a successor may have been
// recovered from one, and the old voters must find it before they elect a leader.
func (p *Peers) probeMembers(ctx context.Context, members raft.Configuration) (accepted []*kvoncev1.PeerHello) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, s := range members.Servers {
		if string(s.ID) == p.config.ID {
			continue
		}
		member, found := context.WithCancel(ctx)
		defer found()
		for _, address := range p.addresses.Of(string(s.ID)) {
			wg.Go(func() {
				h, err := p.Layer.Probe(member, address)
				if err != nil || p.Check(h) != nil || h.GetNodeId() != string(s.ID) {
					return
				}
				found() // cancel the probes of this member's former addresses, which may never respond
				mu.Lock()
				defer mu.Unlock()
				accepted = append(accepted, h)
			})
		}
	}
	wg.Wait()
	return accepted
}

// FindOldNodes probes the given addresses. It describes each node that has the successor's cluster
// name but belongs to a different cluster.
func FindOldNodes(ctx context.Context, addresses []string, name string, successor fsm.ID) []string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	found := make([]string, len(addresses))
	var wg sync.WaitGroup
	for i, address := range addresses {
		wg.Go(func() { found[i] = oldNodeAt(ctx, address, name, successor) })
	}
	wg.Wait()
	return slices.DeleteFunc(found, func(s string) bool { return s == "" })
}

func oldNodeAt(ctx context.Context, address, name string, successor fsm.ID) string {
	connected := false
	connect := func(ctx context.Context, _ string, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
		c, err := dial(ctx)
		connected = err == nil
		return c, err
	}
	prober := transport.NewStreamLayer(nil, "", newHandshake(&Config{}, datadir.Identity{}), transport.StreamOptions{Connect: connect})
	h, err := prober.Probe(ctx, address)
	cluster := idOf(h.GetClusterIncarnation())
	switch {
	case err != nil && connected:
		return fmt.Sprintf("a process at %s (not identified; it may be a node that requires TLS)", address)
	case h.GetClusterName() == name && cluster != datadir.ID{} && cluster != datadir.ID(successor):
		return fmt.Sprintf("node %s of cluster %x at %s", h.GetNodeId(), cluster, address)
	}
	return ""
}

// leaderCheckInterval is how often a node checks whether it has a leader. The interval is longer
// than an election takes.
const leaderCheckInterval = 5 * time.Second

// WatchLeader periodically logs why this node has no leader, and passes the reason to the report
// function. The reason is "" if the node has a leader.
func (p *Peers) WatchLeader(ctx context.Context, k *replica.Replica, report func(why string)) {
	tick := time.NewTicker(leaderCheckInterval)
	defer tick.Stop()
	for logged := ""; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		why := ""
		if k.Leader() == nil {
			why = p.whyLeaderless(ctx, k)
		}
		if why != logged && why != "" {
			p.config.Log.Warn("this node has no leader", "because", why)
		}
		logged = why
		report(why)
	}
}

// whyLeaderless probes the other members and describes why this node has no leader.
func (p *Peers) whyLeaderless(ctx context.Context, k *replica.Replica) string {
	var list []string
	members := k.Members().Servers
	if len(members) == 0 {
		return fmt.Sprintf("started with --join and not yet added to a cluster: run kvclient member add %s=%s; if this "+
			"is an initial member, restart it without --join and with an empty data directory", p.config.ID, p.config.AdvertiseRaft)
	}
	for _, s := range members {
		if id := string(s.ID); id != p.config.ID {
			h, err := p.Layer.ProbeNode(ctx, id)
			list = append(list, p.diagnose(id, h, err))
		}
	}
	list = slices.DeleteFunc(list, func(s string) bool { return s == "" })
	if len(list) == 0 {
		return "all peers respond, but no node has won an election yet"
	}
	return strings.Join(list, "; ")
}

// diagnose describes the problem that a probe of another node reveals, if any.
func (p *Peers) diagnose(id string, h *kvoncev1.PeerHello, err error) string {
	if err != nil {
		return fmt.Sprintf("%s does not respond (%s)", id, strings.ReplaceAll(err.Error(), "\n", ", "))
	}
	if err := p.Check(h); err != nil {
		return err.Error()
	}
	isSelf := func(a *kvoncev1.PeerAddress) bool { return a.GetNodeId() == p.config.ID }
	if !slices.ContainsFunc(h.GetAddresses(), isSelf) {
		return fmt.Sprintf("%s cannot reach this node at its advertised address %s", id, p.config.AdvertiseRaft)
	}
	return ""
}
