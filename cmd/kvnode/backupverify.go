package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/server/node"
)

// exitOlderDamage keeps old damage, which stays until it expires, from hiding the loss of the
// latest point.
const exitOlderDamage = 3

func (m *Main) verifyBackup(ctx context.Context, o *backupOptions, catalogs []*replay.Catalog, target replay.Target) (err error) {
	// With --max-age, guessing the cluster could let a fresh clone vouch for production.
	if target != (replay.Target{}) || o.maxAge > 0 || len(o.source.history) > 0 {
		if _, err := onlyCluster(catalogs); err != nil {
			return err
		}
	}
	dir, err := os.MkdirTemp(o.tempDir, "kvonce-verify-")
	if err != nil {
		return fmt.Errorf("%w; choose another directory with --temp-dir", err)
	}
	draft := archive.NewDraft(dir, archive.Options{})
	defer func() {
		err = explainDiskFailure(errors.Join(err, draft.Close()), filepath.Dir(dir), "--temp-dir")
		err = errors.Join(err, os.RemoveAll(dir))
	}()
	m.tuneForReplay()
	var reports []verificationJSON
	var latest error
	problems := 0
	for _, c := range catalogs {
		if c, err = c.Follow(ctx, o.source.history, draft.Start); err != nil {
			return err
		}
		v, err := o.verifyCluster(ctx, c, target, draft.Start)
		if err != nil {
			return err
		}
		reports, problems, latest = append(reports, verificationOf(c, v)), problems+len(v.Problems), v.Latest
		if o.output != "json" {
			m.printVerification(c, v)
		}
	}
	if o.output == "json" {
		err = printClusters(m, reports)
	}
	return errors.Join(o.failure(latest, problems), err)
}

// warnOfSuccessors keeps the backup of a replaced cluster from silently vouching for the current one.
// It only warns, because the other cluster may be a clone.
func (m *Main) warnOfSuccessors(ctx context.Context, r *replay.Reader, c *replay.Catalog) {
	relatives, err := r.Relatives(ctx, c)
	if err != nil {
		m.eprintf("warning: cannot check for a successor of this cluster: %v\n", err)
	}
	for _, other := range relatives {
		if other.Successor {
			m.eprintf("warning: %v. If it has replaced this cluster, verify its backup with --from-cluster %s\n",
				other, other.Cluster)
		}
	}
}

// failure returns the error that determines the exit code of a completed verification.
func (o *backupOptions) failure(latest error, problems int) error {
	switch {
	case latest != nil || problems == 0:
		return latest
	case o.maxAge > 0:
		return &node.FatalError{ExitCode: exitOlderDamage, Err: fmt.Errorf("the latest point restores and is recent, "+
			"but other objects are corrupt or missing; problems found: %d", problems)}
	}
	return fmt.Errorf("the backup is corrupt or incomplete; problems found: %d", problems)
}

func (o *backupOptions) verifyCluster(ctx context.Context, c *replay.Catalog, target replay.Target,
	newArchive replay.NewArchive) (*replay.Verification, error) {
	switch {
	case o.maxAge > 0:
		return c.VerifyLatest(ctx, o.maxAge, newArchive)
	case target == (replay.Target{}):
		return c.Verify(ctx, newArchive)
	}
	end, err := c.VerifyPoint(ctx, target, newArchive)
	return &replay.Verification{Ends: []replay.Verified{end}}, err
}

func (m *Main) printVerification(c *replay.Catalog, v *replay.Verification) {
	m.out.Printf("%v\n", c)
	m.printStored(c)
	for _, end := range v.Ends {
		m.out.Printf("  verified:   up to %v: digest %016x, %d keys, %d messages\n",
			end.Point, end.Digest, end.Keys, end.Messages)
	}
	for _, problem := range v.Problems {
		m.out.Printf("  problem:    %v\n", problem)
	}
}
