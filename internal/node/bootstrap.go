package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/raftguard"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// probeEvery is how often a node that waits for its cluster asks the others.
const probeEvery = 250 * time.Millisecond

// bootstrapper brings an empty data folder into a cluster, once.
//
// Only the node with the lowest id decides: when every other node answers, is empty, and was started with the same
// list and cluster name, it takes down which data folder each id has, and starts. The others start with that same
// map when a node shows it and it has their own folder. A folder that was emptied since then finds itself not in
// the map, and stays out for good: it has forgotten its votes.
type bootstrapper struct {
	config *Config
	folder *folder
	probe  func(ctx context.Context, address string) (*kvoncev1.PeerHello, error)
	log    *slog.Logger
	said   string // what was logged last
	// failed has why the last probes had no answer, by node.
	failed map[string]error
}

// Run returns when the data folder has a raft folder.
func (b *bootstrapper) Run(ctx context.Context) error {
	if b.folder.id.Bootstrapped {
		return nil
	}
	m, err := b.agree(ctx, b.decide)
	if err != nil {
		return err
	}
	return b.start(m)
}

// agree probes the other founders until decide returns their directory ids or an error.
func (b *bootstrapper) agree(ctx context.Context, decide func(map[string]*kvoncev1.PeerHello) (members, error)) (members, error) {
	tick := time.NewTicker(probeEvery)
	defer tick.Stop()
	for {
		if m, err := decide(b.ask(ctx)); m != nil || err != nil {
			return m, err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// ask probes all other nodes at once. A node that doesn't answer has no hello.
func (b *bootstrapper) ask(ctx context.Context) map[string]*kvoncev1.PeerHello {
	type probed struct {
		id    string
		hello *kvoncev1.PeerHello
		err   error
	}
	nodes := make(chan probed)
	n := 0
	for _, p := range b.config.InitialCluster {
		if p.ID == b.config.ID {
			continue
		}
		n++
		go func() {
			h, err := b.probe(ctx, p.RaftAddress)
			nodes <- probed{p.ID, h, err}
		}()
	}
	hellos := map[string]*kvoncev1.PeerHello{}
	b.failed = map[string]error{}
	for range n {
		if n := <-nodes; n.err != nil {
			b.failed[n.id] = n.err
		} else {
			hellos[n.id] = n.hello
		}
	}
	return hellos
}

// decide returns the map to start with, nil to wait, or an error when this node must never start.
func (b *bootstrapper) decide(hellos map[string]*kvoncev1.PeerHello) (members, error) {
	m := members{b.config.ID: b.folder.id.Folder}
	decider := b.config.InitialCluster[0].ID == b.config.ID
	for _, p := range b.config.InitialCluster {
		h := hellos[p.ID]
		if p.ID == b.config.ID || h == nil {
			continue
		}
		if reason := b.differs(p, h); reason != "" {
			b.say(slog.LevelWarn, "waiting: "+reason)
			return nil, nil
		}
		if h.GetBootstrapped() {
			return b.join(p, h, decider)
		}
		m[p.ID] = hexIDOf(h.GetFolderIncarnation())
	}
	if !decider {
		b.say(slog.LevelInfo, fmt.Sprintf("waiting for %s to start the cluster", b.config.InitialCluster[0].ID)+b.silent())
		return nil, nil
	}
	if len(m) < len(b.config.InitialCluster) {
		b.say(slog.LevelInfo, fmt.Sprintf("waiting until all %d nodes answer", len(b.config.InitialCluster))+b.silent())
		return nil, nil
	}
	return m, nil
}

// silent names the nodes that don't answer, and where they were asked.
func (b *bootstrapper) silent() (text string) {
	for _, p := range b.config.InitialCluster {
		err := b.failed[p.ID]
		if refused := new(tls.CertificateVerificationError); errors.As(err, &refused) {
			why, _, _ := strings.Cut(refused.Err.Error(), ": current time") // with the time it would be news again and again
			text += fmt.Sprintf("; the certificate of %s at %s is refused: %s", p.ID, p.RaftAddress, why)
		} else if err != nil {
			text += fmt.Sprintf("; %s doesn't answer at %s", p.ID, p.RaftAddress)
		}
	}
	return text
}

// join starts with the map of a node that has started. It returns nil to wait.
func (b *bootstrapper) join(p Peer, h *kvoncev1.PeerHello, decider bool) (members, error) {
	if len(h.GetFolders()) == 0 && len(h.GetClusterIncarnation()) == 0 {
		b.say(slog.LevelWarn, fmt.Sprintf("waiting: %s was started with --join, and belongs to no cluster yet; if it is one of the first nodes, "+
			"start it without --join and with an empty data folder", p.ID))
		return nil, nil
	}
	if len(h.GetFolders()) == 0 {
		return nil, replica.Unfit("%s has an empty data directory, but the cluster of %s has already started: %s",
			b.config.ID, p.ID, replica.Replace)
	}
	if !slices.ContainsFunc(h.GetFolders(), func(f *kvoncev1.PeerFolder) bool { return f.GetNodeId() == b.config.ID }) {
		return nil, replica.Unfit("%s isn't a member of the cluster that %s has started: start it with --join, and add it with kvclient member; "+
			"if it was a member and has lost its data, it needs a new id too", b.config.ID, p.ID)
	}
	wayOut := "its data were lost, and it must not vote again; remove the node and add it again under a new id (kvclient member)"
	if decider {
		return nil, replica.Unfit("node %s has an empty data folder, but %s has already started the cluster: %s", b.config.ID, p.ID, wayOut)
	}
	m := membersOf(h.GetFolders())
	if m[b.config.ID] != b.folder.id.Folder {
		return nil, replica.Unfit("node %s has an empty data folder, but the cluster was started with another one: %s", b.config.ID, wayOut)
	}
	return m, nil
}

// differs says why a node can't be in one cluster with this one.
func (b *bootstrapper) differs(p Peer, h *kvoncev1.PeerHello) string {
	switch {
	case h.GetNodeId() != p.ID:
		return fmt.Sprintf("at %s is node %s, not %s", p.RaftAddress, h.GetNodeId(), p.ID)
	case h.GetClusterName() != b.config.ClusterName:
		return fmt.Sprintf("node %s belongs to cluster %q, this is %q", p.ID, h.GetClusterName(), b.config.ClusterName)
	case !h.GetBootstrapped() && len(h.GetClusterIncarnation()) > 0:
		return fmt.Sprintf("node %s was restored from a backup and this node was not; if the restored cluster has never "+
			"started, stop this node and run kvnode restore for it with a new data directory", p.ID)
	case !h.GetBootstrapped() && !slices.EqualFunc(h.GetInitialCluster(), b.config.InitialCluster, samePeer):
		return fmt.Sprintf("node %s was started with another --initial-cluster", p.ID)
	}
	return ""
}

func samePeer(a *kvoncev1.PeerAddress, p Peer) bool {
	return a.GetNodeId() == p.ID && a.GetRaftAddress() == p.RaftAddress
}

// say logs what the node waits for, once.
func (b *bootstrapper) say(level slog.Level, text string) {
	if text != b.said {
		b.said = text
		b.log.Log(context.Background(), level, text)
	}
}

// start makes the raft folder with the first configuration in its log.
func (b *bootstrapper) start(m members) error {
	err := b.folder.makeRaft(m, func(logs raft.LogStore, stable raft.StableStore) error {
		_, inmem := raft.NewInmemTransport("") // only encodes addresses
		conf := raft.DefaultConfig()
		conf.LocalID = raft.ServerID(b.config.ID)
		return raft.BootstrapCluster(conf, logs, raftguard.NewVoteStore(stable), raft.NewInmemSnapshotStore(), inmem, configurationOf(b.config.InitialCluster))
	})
	if err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	b.log.Info("cluster configuration written", "nodes", len(m))
	return nil
}

// configurationOf makes all nodes of a list voters.
func configurationOf(peers []Peer) (c raft.Configuration) {
	for _, p := range peers {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(p.ID), Address: raft.ServerAddress(p.RaftAddress)})
	}
	return c
}
