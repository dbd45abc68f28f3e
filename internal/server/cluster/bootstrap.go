package cluster

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// probeInterval is how often a node probes the other founders while it waits to bootstrap.
const probeInterval = 250 * time.Millisecond

// Bootstrap returns once the data directory is ready for Raft to start. On the first start, and
// after a restore, it waits for the other founders (initial members). On a node that joins an
// existing cluster, it creates empty stores instead.
func (p *Peers) Bootstrap(ctx context.Context) (err error) {
	c, own := p.config, p.dir.Identity()
	switch {
	case len(own.AwaitedFounders) > 0:
		err = p.bootstrapRestored(ctx, own)
	case own.Bootstrapped:
	case c.Join:
		c.Log.Info("waiting to be added to the cluster", "command", "kvclient member add "+c.ID+"="+c.AdvertiseRaft)
		err = p.dir.PrepareJoin()
	default:
		err = p.bootstrapNew(ctx, own)
	}
	if err != nil {
		return err
	}
	return p.loadFounders(p.dir)
}

// bootstrapNew reaches agreement with the other nodes about the founders (initial members) of a new
// cluster, and writes the cluster's initial configuration.
func (p *Peers) bootstrapNew(ctx context.Context, own datadir.Identity) error {
	b := &bootstrapper{own: own, founders: p.config.InitialCluster, probe: p.Layer.Probe, log: p.config.Log}
	m, err := b.agree(ctx, func(hellos map[string]*kvoncev1.PeerHello) (datadir.Members, error) {
		m, err := b.decide(hellos)
		if p.config.MayFound != nil && !founded(hellos) && !p.config.MayFound() {
			return nil, err
		}
		return m, err
	})
	if err != nil {
		return err
	}
	if err := p.dir.Bootstrap(m, b.founders); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	b.log.Info("cluster configuration written", "nodes", len(m))
	b.log.Info("this is a new cluster: it has no users and no message keys, " +
		"so messages that an earlier cluster processed can run again")
	return nil
}

// founded reports whether the other founders have already formed the cluster. A late founder then
// has nothing left to prevent, and the backup that it sees may be that cluster's own.
func founded(hellos map[string]*kvoncev1.PeerHello) bool {
	for _, h := range hellos {
		if h.GetBootstrapped() && len(h.GetClusterIncarnation()) > 0 {
			return true
		}
	}
	return false
}

// bootstrapRestored stores the directory ids of all restored members. Without them, a member that
// was wiped and restored again would be indistinguishable from the original.
func (p *Peers) bootstrapRestored(ctx context.Context, own datadir.Identity) error {
	founders := own.AwaitedFounders
	probe := func(ctx context.Context, address string) (*kvoncev1.PeerHello, error) {
		i := slices.IndexFunc(founders, func(f datadir.Peer) bool { return f.RaftAddress == address })
		return p.Layer.ProbeNode(ctx, founders[i].ID) // the founder's address may have changed since the restore
	}
	b := &bootstrapper{own: own, founders: founders, probe: probe, log: p.config.Log}
	m, err := b.agree(ctx, b.decideRestored)
	if err != nil {
		return err
	}
	p.config.Log.Info("all restored members have connected", "nodes", len(m))
	return p.dir.SetFounders(m)
}

// bootstrapper makes the founders agree on each other's directory ids.
//
// The node with the lowest id decides the result. It waits until every founder responds, has an
// empty data directory, and has the same member list and cluster name. The other founders copy the
// result from any node that has started. If a directory is wiped later, its new id is not in the
// result, so that node never starts. It must not start, because it has lost its votes.
type bootstrapper struct {
	own      datadir.Identity
	founders []datadir.Peer
	probe    func(ctx context.Context, address string) (*kvoncev1.PeerHello, error)
	log      *slog.Logger
	reported string           // the last message logged
	failed   map[string]error // the errors of the last probes, by node id
}

// agree probes the other founders until the decide function returns their directory ids or an
// error.
func (b *bootstrapper) agree(ctx context.Context, decide func(map[string]*kvoncev1.PeerHello) (datadir.Members, error)) (datadir.Members, error) {
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for {
		if m, err := decide(b.probeAll(ctx)); m != nil || err != nil {
			return m, err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// probeAll probes the other founders concurrently and returns the hello messages of those that
// respond.
func (b *bootstrapper) probeAll(ctx context.Context) map[string]*kvoncev1.PeerHello {
	var mu sync.Mutex
	var wg sync.WaitGroup
	hellos := map[string]*kvoncev1.PeerHello{}
	b.failed = map[string]error{}
	for _, p := range b.founders {
		if p.ID == b.own.ID {
			continue
		}
		wg.Go(func() {
			h, err := b.probe(ctx, p.RaftAddress)
			mu.Lock()
			defer mu.Unlock()
			if b.failed[p.ID] = err; err == nil {
				hellos[p.ID] = h
			}
		})
	}
	wg.Wait()
	return hellos
}

// decide returns the founders' directory ids once this node can start. It returns nil if the node
// must keep waiting, and an error if it must never start.
func (b *bootstrapper) decide(hellos map[string]*kvoncev1.PeerHello) (datadir.Members, error) {
	m := datadir.Members{b.own.ID: b.own.Directory}
	decider := b.founders[0].ID == b.own.ID
	for _, p := range b.founders {
		h := hellos[p.ID]
		if p.ID == b.own.ID || h == nil {
			continue
		}
		if reason := b.mismatch(p, h); reason != "" {
			b.report(slog.LevelWarn, "waiting: "+reason)
			return nil, nil
		}
		if h.GetBootstrapped() {
			return b.join(p, h, decider)
		}
		m[p.ID] = idOf(h.GetFolderIncarnation())
	}
	if !decider {
		b.report(slog.LevelInfo, fmt.Sprintf("waiting for %s to start the cluster", b.founders[0].ID)+b.unreachable())
		return nil, nil
	}
	if len(m) < len(b.founders) {
		b.report(slog.LevelInfo, fmt.Sprintf("waiting for all %d initial members to respond", len(b.founders))+b.unreachable())
		return nil, nil
	}
	return m, nil
}

// decideRestored is like the decide method, but for restored directories, which already share a
// cluster id.
func (b *bootstrapper) decideRestored(hellos map[string]*kvoncev1.PeerHello) (datadir.Members, error) {
	own := &b.own
	m := datadir.Members{own.ID: own.Directory}
	var foreign []string
	for _, p := range b.founders {
		switch h := hellos[p.ID]; {
		case h == nil:
		case !bytes.Equal(h.GetClusterIncarnation(), own.Cluster[:]):
			foreign = append(foreign, p.ID)
		case !h.GetBootstrapped():
			m[p.ID] = idOf(h.GetFolderIncarnation())
		case membersOf(h.GetFolders())[own.ID] == own.Directory:
			return membersOf(h.GetFolders()), nil
		default:
			return nil, replica.Unrecoverable("the restored cluster has already started with another data directory for %s, "+
				"and a member cannot be restored a second time: %s", own.ID, replica.Replace)
		}
	}
	switch {
	case len(foreign) > 0:
		b.report(slog.LevelWarn, fmt.Sprintf("waiting: this node was restored, but these members were not, or used "+
			"another backup, list, token, --pause-consumers flag or version: %s. "+
			"To start a new cluster, restore every member. If only this node "+
			"lost its data, %s", strings.Join(foreign, ", "), replica.Replace))
	case len(m) < len(b.founders):
		b.report(slog.LevelInfo, fmt.Sprintf("waiting until all %d restored members are running", len(b.founders))+b.unreachable())
	case b.founders[0].ID == own.ID:
		return m, nil
	default:
		b.report(slog.LevelInfo, fmt.Sprintf("waiting for %s to start the restored cluster", b.founders[0].ID))
	}
	return nil, nil
}

// unreachable describes the founders that did not respond.
func (b *bootstrapper) unreachable() (text string) {
	for _, p := range b.founders {
		err := b.failed[p.ID]
		if certErr := new(tls.CertificateVerificationError); errors.As(err, &certErr) {
			// Remove the timestamp, because it would prevent repeated log messages from being
			// deduplicated.
			reason, _, _ := strings.Cut(certErr.Err.Error(), ": current time")
			text += fmt.Sprintf("; the certificate of %s at %s was rejected: %s", p.ID, p.RaftAddress, reason)
		} else if err != nil {
			text += fmt.Sprintf("; %s does not respond at %s", p.ID, p.RaftAddress)
		}
	}
	return text
}

// join adopts the founders' directory ids from a peer that has already bootstrapped. It returns nil
// if this node must keep waiting.
func (b *bootstrapper) join(p datadir.Peer, h *kvoncev1.PeerHello, decider bool) (datadir.Members, error) {
	if len(h.GetFolders()) == 0 && len(h.GetClusterIncarnation()) == 0 {
		b.report(slog.LevelWarn, fmt.Sprintf("waiting: %s was started with --join and has not joined a cluster; if it is an "+
			"initial member, restart it without --join and with an empty data directory", p.ID))
		return nil, nil
	}
	if len(h.GetFolders()) == 0 {
		return nil, replica.Unrecoverable("%s has an empty data directory, but the cluster of %s has already started: %s",
			b.own.ID, p.ID, replica.MountOrReplace)
	}
	if !slices.ContainsFunc(h.GetFolders(), func(f *kvoncev1.PeerFolder) bool { return f.GetNodeId() == b.own.ID }) {
		return nil, replica.Unrecoverable("%s is not a member of the cluster that %s has started: start it with --join and run "+
			"kvclient member add; a former member that lost its data also needs a new id", b.own.ID, p.ID)
	}
	m := membersOf(h.GetFolders())
	if decider || m[b.own.ID] != b.own.Directory {
		return nil, replica.Unrecoverable("node %s has an empty data directory, but %s has already started the cluster with its "+
			"original one, so it must not vote again: %s", b.own.ID, p.ID, replica.MountOrReplace)
	}
	return m, nil
}

// mismatch returns the reason why another node cannot form a cluster with this node, or "" if it
// can.
func (b *bootstrapper) mismatch(p datadir.Peer, h *kvoncev1.PeerHello) string {
	switch {
	case h.GetNodeId() != p.ID:
		return fmt.Sprintf("the process at %s is node %s, not %s", p.RaftAddress, h.GetNodeId(), p.ID)
	case h.GetClusterName() != b.own.ClusterName:
		return fmt.Sprintf("node %s belongs to cluster %q, expected %q", p.ID, h.GetClusterName(), b.own.ClusterName)
	case !h.GetBootstrapped() && len(h.GetClusterIncarnation()) > 0:
		return fmt.Sprintf("node %s was restored from a backup and this node was not; if the restored cluster has never "+
			"started, stop this node and run kvnode restore for it with a new data directory", p.ID)
	case !h.GetBootstrapped() && !slices.EqualFunc(h.GetInitialCluster(), b.founders, samePeer):
		return fmt.Sprintf("node %s was started with a different --initial-cluster", p.ID)
	}
	return ""
}

func samePeer(a *kvoncev1.PeerAddress, p datadir.Peer) bool {
	return a.GetNodeId() == p.ID && a.GetRaftAddress() == p.RaftAddress
}

// report logs what the node is waiting for, unless the text is the same as in the previous message.
func (b *bootstrapper) report(level slog.Level, text string) {
	if text != b.reported {
		b.reported = text
		b.log.Log(context.Background(), level, text)
	}
}
