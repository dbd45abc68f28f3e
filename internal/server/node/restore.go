package node

import (
	"cmp"
	"context"
	"io"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/server/cluster"
	"github.com/kvonce/kvonce/internal/server/datadir"
)

// Restored is the initial state of a restored cluster.
type Restored struct {
	*fsm.State
	// Pauses describes the consumers as they were in the backup.
	Pauses    datadir.Pauses
	addresses []string // where nodes of the old cluster may still run
}

// Restore restores a backup file; see RestoreFrom.
func Restore(file io.Reader, c Config, o datadir.RestoreOptions) (*Restored, error) {
	return RestoreFrom(datadir.File(file), c, o)
}

// RestoreFrom validates the configuration fields that are needed for a restore, and then calls
// datadir.Restore.
func RestoreFrom(from datadir.Source, c Config, o datadir.RestoreOptions) (*Restored, error) {
	for _, p := range c.InitialCluster {
		if p.ID == c.ID {
			c.AdvertiseRaft = p.RaftAddress
		}
	}
	if err := cmp.Or(c.validateDataDir(), c.validateCluster()); err != nil {
		return nil, &FatalError{ExitUsage, err}
	}
	var pauses datadir.Pauses
	load := from.Load
	from.Load = func(newArchive func() (archive.Store, error)) (*fsm.State, error) {
		s, err := load(newArchive)
		if err == nil {
			pauses = datadir.PausesOf(s)
		}
		return s, err
	}
	s, addresses, err := datadir.Restore(from, datadir.Target{
		Path: c.DataDir, ID: c.ID, LogStore: c.LogStore, ClusterName: c.ClusterName, Peers: c.InitialCluster, RestoreOptions: o})
	return &Restored{State: s, Pauses: pauses, addresses: addresses}, err
}

// OldNodes describes the running nodes that use the same cluster name as the restored cluster but
// belong to a different cluster. It probes the Raft addresses that are listed in the backup and in
// the new member list.
func (r *Restored) OldNodes(ctx context.Context) []string {
	// A backup that is restored under another cluster name may run alongside the original cluster.
	if len(r.Predecessors()) == 0 {
		return nil
	}
	return cluster.FindOldNodes(ctx, r.addresses, r.ClusterName(), r.ClusterID())
}
