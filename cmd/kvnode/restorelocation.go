package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/archive"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/datadir"
	"github.com/kvonce/kvonce/internal/node"
	"github.com/kvonce/kvonce/internal/objectstore"
)

// destinationTimeout limits the check of a location that the restore itself does not need.
const destinationTimeout = 10 * time.Second

// isLocation reports whether a restore's argument names a continuous backup instead of a file.
func isLocation(name string) bool {
	info, err := os.Stat(name)
	return name != "-" && (objectstore.IsURL(name) || err == nil && info.IsDir())
}

// restoreLocation restores a point of a continuous backup, and prints that point.
func (m *Main) restoreLocation(ctx context.Context, fs *pflag.FlagSet, o *restoreOptions) (*node.Restored, error) {
	target, err := o.source.target(fs)
	if err != nil {
		return nil, err
	}
	reader, err := m.openBackup(fs.Arg(0), &o.source)
	if err != nil {
		return nil, err
	}
	m.tuneForReplay()
	r := &pointRestore{options: o, reader: reader, target: target}
	s, err := node.RestoreFrom(datadir.Source{
		Load:   func(newArchive func() (archive.Store, error)) (*fsm.State, error) { return r.load(ctx, newArchive) },
		Accept: func(s *fsm.State) error { return m.requireUnusedID(ctx, reader, o, s) },
	}, o.config, o.RestoreOptions)
	if err != nil {
		return nil, err
	}
	p := r.reached
	m.out.Printf("source   %x\nindex    %d\ntime     %s\nrevision %d\n",
		r.catalog.Cluster, p.Index, p.Time.Format(replay.TimeLayout), p.Revision)
	if c := &o.saved.config.ContinuousBackup; r.catalog.Encrypted && c.Location != "" && len(c.Recipients) == 0 {
		m.eprintf("warning: this backup is encrypted, but the new cluster's will not be; " +
			"start every node with --backup-recipient\n")
	}
	o.samePoint = fmt.Sprintf("--from-cluster %x --to-index %d", r.catalog.Cluster, p.Index)
	return s, nil
}

// pointRestore selects and replays the point to restore.
type pointRestore struct {
	options *restoreOptions
	reader  *replay.Reader
	target  replay.Target

	catalog *replay.Catalog
	reached replay.Point
}

func (r *pointRestore) load(ctx context.Context, newArchive replay.NewArchive) (s *fsm.State, err error) {
	catalogs, err := r.reader.Catalogs(ctx, r.options.source.clusterID())
	if err != nil {
		return nil, err
	}
	if r.catalog, err = onlyCluster(catalogs); err != nil {
		return nil, err
	}
	plan, err := r.catalog.Plan(ctx, r.target)
	if err != nil {
		return nil, err
	}
	if err := r.requirePause(plan.Partial()); err != nil {
		return nil, err
	}
	if s, r.reached, err = plan.Restore(ctx, newArchive); err != nil {
		return nil, err
	}
	return s, r.requirePause(r.reached.Index < r.catalog.Stored)
}

func (r *pointRestore) requirePause(partial bool) error {
	if !partial || r.options.PauseConsumers {
		return nil
	}
	return usagef("the backup continues after this point, up to index %d, so messages that finished later would run again; "+
		"add --pause-consumers on every node", r.catalog.Stored)
}

func onlyCluster(catalogs []*replay.Catalog) (*replay.Catalog, error) {
	if len(catalogs) == 1 {
		return catalogs[0], nil
	}
	var list strings.Builder
	for _, c := range catalogs {
		fmt.Fprintf(&list, "\n%v", c)
	}
	return nil, usagef("the location holds %d clusters; choose one with --from-cluster ID:%s", len(catalogs), &list)
}

// requireUnusedID looks for an earlier cluster with the new ID in the source, and in the location
// that the new cluster will write to. That location may be down, which must not prevent a restore.
func (m *Main) requireUnusedID(ctx context.Context, source *replay.Reader, o *restoreOptions, s *fsm.State) error {
	used, err := source.HoldsSuccessor(ctx, s)
	if err != nil {
		return err
	}
	if location := o.saved.config.ContinuousBackup.Location; !used && location != "" {
		if used, err = m.holdsSuccessor(ctx, location, s); err != nil {
			m.eprintf("warning: cannot check --backup-to for an earlier restore of this point: %v\n", err)
		}
	}
	if used {
		return fmt.Errorf("this point was already restored with these flags, and cluster %x has written a backup since; "+
			"restore every node with a new --cluster-token. To replace one member of that cluster, use --join instead",
			s.Incarnation())
	}
	return ctx.Err()
}

func (m *Main) holdsSuccessor(ctx context.Context, location string, s *fsm.State) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	destination, err := m.openBackup(location, new(sourceOptions))
	if err != nil {
		return false, err
	}
	return destination.HoldsSuccessor(ctx, s)
}
