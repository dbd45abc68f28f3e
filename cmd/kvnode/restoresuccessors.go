package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/replay"
)

// destinationTimeout limits the check of a location that the restore itself does not need.
const destinationTimeout = 10 * time.Second

// successorSearch looks for the clusters whose writes a restore would leave out.
type successorSearch struct {
	source   *replay.Catalog
	restored *fsm.State

	usedID    bool // an earlier restore had the new cluster's ID
	relatives []replay.Relative
}

func (s *successorSearch) search(ctx context.Context, r *replay.Reader) error {
	used, err := r.HoldsSuccessor(ctx, s.restored)
	if s.usedID = s.usedID || used; err != nil {
		return err
	}
	found, err := r.Relatives(ctx, s.source)
	for _, c := range found {
		known := slices.ContainsFunc(s.relatives, func(other replay.Relative) bool { return other.Cluster == c.Cluster })
		if !known && c.Cluster != fmt.Sprintf("%x", s.restored.ClusterID()) {
			s.relatives = append(s.relatives, c)
		}
	}
	return err
}

// checkSuccessors searches the source, and the location that the new cluster will write to. That
// location may be down, which must not prevent a restore.
func (m *Main) checkSuccessors(ctx context.Context, r *pointRestore, restored *fsm.State) error {
	s := &successorSearch{source: r.catalog, restored: restored}
	if err := s.search(ctx, r.reader); err != nil {
		return err
	}
	if location := r.options.saved.config.ContinuousBackup.Location; !s.usedID && location != "" {
		if err := m.searchDestination(ctx, location, s); err != nil {
			m.eprintf("warning: cannot check --backup-to for an earlier restore of this point: %v\n", err)
		}
	}
	if s.usedID {
		return fmt.Errorf("this point was already restored with these flags, and cluster %[1]x has written a backup since. "+
			"To keep its writes, restore its backup with --from-cluster %[1]x, without the earlier --to-index. To replace "+
			"one of its members, use --join. To forget its writes and message keys, restore every node with "+
			"--pause-consumers and a new --cluster-token", restored.ClusterID())
	}
	slices.SortFunc(s.relatives, func(a, b replay.Relative) int { return b.End.Compare(a.End) })
	for _, c := range s.relatives {
		if c.Successor && !r.options.dropSuccessors {
			return usagef("%v. This restore would forget its message keys, so those messages would run again. If it took "+
				"over, restore its backup with --from-cluster %s. If it is only a clone, or you want the earlier point, "+
				"confirm that with --pause-consumers on every node", c, c.Cluster)
		}
		m.eprintf("warning: %v; this restore leaves out its writes and message keys\n", c)
	}
	return ctx.Err()
}

func (m *Main) searchDestination(ctx context.Context, location string, s *successorSearch) error {
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	destination, err := m.openBackup(location, new(sourceOptions))
	if err != nil {
		return err
	}
	return s.search(ctx, destination)
}
