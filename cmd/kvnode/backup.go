package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/archive"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/cli"
)

const backupHelp = `kvnode backup examines a continuous backup. It needs no running cluster, and changes nothing.

Usage:
  kvnode backup list LOCATION [flags]     show each cluster's restorable ranges and bases
  kvnode backup verify LOCATION [flags]   rebuild the data, and check its checksums and digests

LOCATION is the directory or s3:// URL that the nodes have as --backup-to. list needs no key.

verify reads every base and applies the log of every range. With --to-time, --to-revision or
--to-index, it reads only what a restore of that point needs. It uses about as much memory and disk
space as a node, and deletes its files afterwards.

Exit codes: 0 on success, 2 for invalid arguments, 1 for other errors, such as a corrupt backup.
`

// backupOptions are the flags of kvnode backup.
type backupOptions struct {
	source          sourceOptions
	output, tempDir string
}

func (o *backupOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode backup")
	o.source.define(fs)
	fs.StringVar(&o.tempDir, "temp-dir", "",
		"`directory` for the messages that verify archives; defaults to the system's, which may be in memory")
	fs.StringVarP(&o.output, "output", "o", "plain", "output `format`: plain or json")
	cli.Enum(fs, "output", "plain", "json")
	return fs
}

// runBackup lists or verifies a continuous backup.
func (m *Main) runBackup(ctx context.Context, args []string) error {
	var o backupOptions
	fs := o.flags()
	if err := parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help([]string{"backup"})
	} else if err != nil {
		return err
	}
	if fs.NArg() != 2 || fs.Arg(0) != "list" && fs.Arg(0) != "verify" {
		return badSubcommand("backup", fs.Arg(0), "list LOCATION", "verify LOCATION")
	}
	target, err := o.source.target(fs)
	if err != nil {
		return err
	}
	if fs.Arg(0) == "list" && target != (replay.Target{}) {
		return usagef("list shows all points; use 'kvnode backup verify' to resolve one")
	}
	reader, err := m.openBackup(fs.Arg(1), &o.source)
	if err != nil {
		return err
	}
	catalogs, err := reader.Catalogs(ctx, o.source.clusterID())
	if err != nil {
		return interruption(ctx, err)
	}
	if fs.Arg(0) == "list" {
		return m.listBackup(&o, catalogs)
	}
	return interruption(ctx, m.verifyBackup(ctx, &o, catalogs, target))
}

func (m *Main) listBackup(o *backupOptions, catalogs []*replay.Catalog) error {
	if o.output == "json" {
		return printClusters(m, mapped(catalogs, listingOf))
	}
	for _, c := range catalogs {
		m.out.Printf("%v\n", c)
		if err := c.Broken(); err != nil {
			m.out.Printf("  incomplete: %v\n", err)
		}
		for _, b := range c.Bases {
			m.out.Printf("  base:       %v, %s\n", b.Point(), megabytes(b.Size))
		}
		encryption := "not encrypted"
		if c.Encrypted {
			encryption = "encrypted"
		}
		m.out.Printf("  stored:     %s in bases and %d log segments, %s\n", megabytes(c.Bytes), c.Segments(), encryption)
	}
	return nil
}

func megabytes(n int64) string { return fmt.Sprintf("%.1f MB", float64(n)/1e6) }

func printClusters[T any](m *Main, clusters []T) error {
	return json.NewEncoder(m.out).Encode(map[string][]T{"clusters": clusters})
}

func (m *Main) verifyBackup(ctx context.Context, o *backupOptions, catalogs []*replay.Catalog, target replay.Target) (err error) {
	if target != (replay.Target{}) {
		if _, err := onlyCluster(catalogs); err != nil {
			return err
		}
	}
	dir, err := os.MkdirTemp(o.tempDir, "kvonce-verify-")
	if err != nil {
		return fmt.Errorf("%w; choose another directory with --temp-dir", err)
	}
	draft := archive.NewDraft(dir, archive.Options{})
	defer func() { err = errors.Join(err, draft.Close(), os.RemoveAll(dir)) }()
	m.tuneForReplay()
	var reports []verificationJSON
	problems := 0
	for _, c := range catalogs {
		v, err := verifyCluster(ctx, c, target, draft.Start)
		if err != nil {
			return err
		}
		reports, problems = append(reports, verificationOf(c, v)), problems+len(v.Problems)
		if o.output != "json" {
			m.printVerification(c, v)
		}
	}
	if o.output == "json" {
		err = printClusters(m, reports)
	}
	if problems > 0 {
		return fmt.Errorf("the backup is corrupt or incomplete; problems found: %d", problems)
	}
	return err
}

func verifyCluster(ctx context.Context, c *replay.Catalog, target replay.Target,
	newArchive replay.NewArchive) (*replay.Verification, error) {
	if target == (replay.Target{}) {
		return c.Verify(ctx, newArchive)
	}
	plan, err := c.Plan(ctx, target)
	if err != nil {
		return nil, err
	}
	s, reached, err := plan.Restore(ctx, newArchive)
	if err != nil {
		return nil, err
	}
	return &replay.Verification{Ends: []replay.Verified{replay.Describe(s, reached)}}, nil
}

func (m *Main) printVerification(c *replay.Catalog, v *replay.Verification) {
	m.out.Printf("%v\n", c)
	for _, end := range v.Ends {
		m.out.Printf("  verified:   up to %v: digest %016x, %d keys, %d messages\n",
			end.Point, end.Digest, end.Keys, end.Messages)
	}
	for _, problem := range v.Problems {
		m.out.Printf("  problem:    %v\n", problem)
	}
}
