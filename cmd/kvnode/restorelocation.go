package main

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/node"
)

// isLocation reports whether a restore's argument names a continuous backup instead of a file.
func isLocation(name string) bool {
	info, err := os.Stat(name)
	return name != "-" && (objectstore.IsURL(name) || (err == nil && info.IsDir()))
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
		Accept: func(s *fsm.State) error { return m.checkSuccessors(ctx, r, s) },
	}, o.config, o.RestoreOptions)
	if err != nil {
		return nil, err
	}
	p := r.reached
	m.out.Printf("source   %x\nindex    %d\ntime     %s\nrevision %d\n",
		r.catalog.Cluster, p.Index, p.Time.Format(replay.TimeLayout), p.Revision)
	if c := &o.saved.config.ContinuousBackup; r.catalog.Encrypted > 0 && c.Location != "" && len(c.Recipients) == 0 {
		m.eprintf("warning: this backup is %s, but the new cluster's will not be encrypted; "+
			"start every node with --backup-recipient\n", encryptionOf(r.catalog))
	}
	o.samePoint = fmt.Sprintf("--from-cluster %x --to-index %d", r.catalog.Cluster, p.Index)
	for _, name := range o.source.history {
		o.samePoint += " --history " + name
	}
	o.pointTime = p.Time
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
	if len(r.options.source.history) > 0 && !r.options.PauseConsumers {
		return nil, usagef("--history forgets the message keys of the other history; remove --pause-consumers=false")
	}
	if r.catalog, err = r.catalog.Follow(ctx, r.options.source.history, newArchive); err != nil {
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
		"remove --pause-consumers=false", r.catalog.Stored)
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
