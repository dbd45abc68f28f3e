package node

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// meetFounders returns once a restored node has stored the directory ids of all restored members.
// Without them, a member that was wiped and restored again could not be told from the original.
// The protocol is that of a first bootstrap.
func (r *running) meetFounders(ctx context.Context) error {
	founders := r.dir.id.AwaitedFounders
	probe := func(ctx context.Context, address string) (*kvoncev1.PeerHello, error) {
		i := slices.IndexFunc(founders, func(p Peer) bool { return p.RaftAddress == address })
		return r.layer.ProbeNode(ctx, founders[i].ID) // it may have moved since the restore
	}
	config := &Config{ID: r.config.ID, InitialCluster: founders}
	b := &bootstrapper{config: config, folder: r.dir, probe: probe, log: r.log}
	m, err := b.agree(ctx, b.decideRestored)
	if err != nil {
		return err
	}
	r.log.Info("all restored members have met", "nodes", len(m))
	return r.dir.setFounders(m)
}

// decideRestored returns the directory ids to start with, nil to wait, or an error if this node
// must never start.
func (b *bootstrapper) decideRestored(hellos map[string]*kvoncev1.PeerHello) (members, error) {
	own := &b.folder.id
	m := members{own.ID: own.Folder}
	var foreign []string
	for _, p := range b.config.InitialCluster {
		switch h := hellos[p.ID]; {
		case h == nil:
		case !bytes.Equal(h.GetClusterIncarnation(), own.Cluster[:]):
			foreign = append(foreign, p.ID)
		case !h.GetBootstrapped():
			m[p.ID] = hexIDOf(h.GetFolderIncarnation())
		case membersOf(h.GetFolders())[own.ID] == own.Folder:
			return membersOf(h.GetFolders()), nil
		default:
			return nil, replica.Unfit("the restored cluster has already started with another data directory for %s, "+
				"and a member cannot be restored a second time: %s", own.ID, replica.Replace)
		}
	}
	switch {
	case len(foreign) > 0:
		b.say(slog.LevelWarn, fmt.Sprintf("waiting: this node was restored, but these members were not, or used "+
			"another backup, list, token or version: %s. To start a new cluster, restore every member. If only this node "+
			"lost its data, %s", strings.Join(foreign, ", "), replica.Replace))
	case len(m) < len(b.config.InitialCluster):
		b.say(slog.LevelInfo, fmt.Sprintf("waiting until all %d restored members are running", len(b.config.InitialCluster))+b.silent())
	case b.config.InitialCluster[0].ID == own.ID:
		return m, nil
	default:
		b.say(slog.LevelInfo, fmt.Sprintf("waiting for %s to start the restored cluster", b.config.InitialCluster[0].ID))
	}
	return nil, nil
}

func membersOf(list []*kvoncev1.PeerFolder) members {
	m := members{}
	for _, f := range list {
		m[f.GetNodeId()] = hexIDOf(f.GetFolderIncarnation())
	}
	return m
}

func (m members) wire() (list []*kvoncev1.PeerFolder) {
	for _, id := range slices.Sorted(maps.Keys(m)) {
		directory := m[id]
		list = append(list, &kvoncev1.PeerFolder{NodeId: id, FolderIncarnation: directory[:]})
	}
	return list
}
