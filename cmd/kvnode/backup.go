package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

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

With --max-age, verify also requires that the latest point restores with the given keys, and is at
most that old. It then skips older objects that need another key.

Exit codes: 0 on success, 2 for invalid arguments, 1 for other errors, such as a corrupt backup.
With --max-age, 3 means that the latest point passed, but older objects are corrupt or missing.
`

// backupOptions are the flags of kvnode backup.
type backupOptions struct {
	source          sourceOptions
	output, tempDir string
	maxAge          time.Duration
}

func (o *backupOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode backup")
	o.source.define(fs)
	fs.DurationVar(&o.maxAge, "max-age", 0, "make verify fail unless the latest point restores and is at most this old")
	fs.StringVar(&o.tempDir, "temp-dir", "",
		"`directory` in which verify rebuilds the message archive; defaults to the system's temporary directory, which may be in memory")
	fs.StringVarP(&o.output, "output", "o", "plain", "output `format`: plain or json")
	cli.Enum(fs, "output", "plain", "json")
	return fs
}

// checkCombination rejects flags that the subcommand would ignore, or that would weaken --max-age.
func (o *backupOptions) checkCombination(fs *pflag.FlagSet, target replay.Target) error {
	selects := target != (replay.Target{}) || len(o.source.history) > 0
	switch {
	case fs.Arg(0) == "list" && selects:
		return usagef("list shows all points; use 'kvnode backup verify' to resolve one")
	case !fs.Changed("max-age"):
		return nil
	case fs.Arg(0) == "list":
		return usagef("list checks nothing; use %s with 'kvnode backup verify'", cli.Where(fs, "max-age"))
	case o.maxAge <= 0:
		return usagef("%s must be positive", cli.Where(fs, "max-age"))
	case selects || o.source.ignoreDigests:
		return usagef("--max-age checks the latest point, and cannot be combined with --to-*, --history or --ignore-digests")
	}
	return nil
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
	if fs.NArg() != 2 || (fs.Arg(0) != "list" && fs.Arg(0) != "verify") {
		return badSubcommand("backup", fs.Arg(0), "list LOCATION", "verify LOCATION")
	}
	target, err := o.source.target(fs)
	if err != nil {
		return err
	}
	if err := o.checkCombination(fs, target); err != nil {
		return err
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
	if o.source.clusterID() != "" && len(catalogs) == 1 { // otherwise any successor is verified too
		m.warnOfSuccessors(ctx, reader, catalogs[0])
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
			m.out.Printf("  base:       %v, %s\n", b.Point(), sizeOfBase(b))
		}
		m.printStored(c)
	}
	return nil
}

func sizeOfBase(b replay.Base) string {
	if len(b.Manifest.Parts) == 0 {
		return megabytes(b.Size)
	}
	return fmt.Sprintf("%s, and %s in shared parts", megabytes(b.Size), megabytes(b.Manifest.PartBytes()))
}

func (m *Main) printStored(c *replay.Catalog) {
	m.out.Printf("  stored:     %s in bases and %d log segments, %s\n", megabytes(c.Bytes), c.Segments(), encryptionOf(c))
}

func encryptionOf(c *replay.Catalog) string {
	switch {
	case c.Encrypted == 0:
		return "not encrypted"
	case c.Plaintext == 0:
		return "encrypted"
	}
	return fmt.Sprintf("only partly encrypted (%d of %d objects are plaintext)", c.Plaintext, c.Plaintext+c.Encrypted)
}

func megabytes(n int64) string { return fmt.Sprintf("%.1f MB", float64(n)/1e6) }

func printClusters[T any](m *Main, clusters []T) error {
	return json.NewEncoder(m.out).Encode(map[string][]T{"clusters": clusters})
}
