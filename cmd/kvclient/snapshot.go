package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
	"github.com/kvonce/kvonce/internal/sys/durable"
	report "github.com/kvonce/kvonce/internal/sys/progress"
)

// codeDamaged is the error code for a corrupt or otherwise unusable backup.
const codeDamaged client.Code = "DAMAGED"

var snapshotCommand = group("snapshot", "Save or inspect a backup. To restore one, use 'kvnode restore'.",
	"kvclient snapshot save kvonce.backup\nkvclient snapshot inspect kvonce.backup\n", snapshotCommands)

var snapshotCommands = []*command{snapshotSaveCommand, snapshotInspectCommand}

var snapshotSaveCommand = &command{
	name: "snapshot save", args: "FILE", summary: "Save a backup without pausing writes. Use - for standard output.",
	examples: "kvclient snapshot save kvonce.backup\nkvclient snapshot save - | ssh store 'cat > kvonce.backup'\n", minArgs: 1, maxArgs: 1,
	prepare: func(fs *pflag.FlagSet) runner {
		var r readFlags
		r.defineConsistency(fs)
		return func(ctx context.Context, a *app, args []string) error {
			options, err := r.options()
			if err != nil {
				return err
			}
			return a.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
				if r.consistency == "serializable" {
					a.hintIfBehind(ctx, c)
				}
				from, err := c.Snapshot(ctx, options...)
				if err != nil {
					return err
				}
				defer from.Close()
				return a.save(&timedReader{from, a.watchdog}, args[0])
			})
		}
	},
}

// hintIfBehind warns before a rescue from a node that lacks writes which another node has applied.
func (a *app) hintIfBehind(ctx context.Context, c *client.Client) {
	if a.output == "json" { // Hints are not printed, so there is no reason to wait for the members.
		return
	}
	defer a.watchdog.Pause()()                   // The status requests have a limit of their own.
	all, _ := collectStatus(ctx, c, a.endpoints) // Saving reports a denial too.
	if newest, behind := newerSource(all, a.endpoints); behind {
		a.hint("an endpoint is behind, so this backup may lack acknowledged writes; if its index is below %d, "+
			"save again with --endpoints %s", newest.response.GetAppliedIndex(), newest.endpoint)
	}
}

// newerSource returns the node with the most data, and whether one of the endpoints has less and is
// not ready, so that it may never catch up.
func newerSource(all []nodeStatus, endpoints []string) (newest nodeStatus, behind bool) {
	for _, s := range all {
		if s.response.GetAppliedIndex() > newest.response.GetAppliedIndex() {
			newest = s
		}
	}
	return newest, slices.ContainsFunc(all, func(s nodeStatus) bool {
		return s.err == nil && slices.Contains(endpoints, s.endpoint) && !s.response.GetReady() &&
			s.response.GetAppliedIndex() < newest.response.GetAppliedIndex()
	})
}

// timedReader applies the timeout to each read, but not to the time between reads.
type timedReader struct {
	io.Reader
	watchdog *watchdog.Watchdog
}

// Read implements io.Reader.
func (w *timedReader) Read(b []byte) (int, error) {
	w.watchdog.Renew()
	n, err := w.Reader.Read(b)
	w.watchdog.Pause()
	return n, err
}

// save writes a backup to the named file, or to standard output if name is "-". The file is put in
// place only after the whole backup has been verified.
func (a *app) save(from io.Reader, name string) error {
	switch {
	case name == "-" && isTerminal(a.stdout.Writer):
		return usagef("standard output is a terminal; give a file name or redirect the output")
	case name == "-":
		_, _, err := a.inspect("the backup", io.TeeReader(from, a.stdout))
		return err
	}
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
		return usagef("%s is not a regular file; use - to write to standard output", name)
	}
	file, err := durable.Create(name)
	if err != nil {
		return err
	}
	size := &countingWriter{Writer: file}
	c, h, err := a.inspect("the backup", io.TeeReader(from, size))
	if err != nil {
		return errors.Join(err, file.Discard())
	}
	if err := file.Commit(); err != nil {
		return err
	}
	return a.printBackupSummary(c, h, size.n)
}

// countingWriter counts the bytes written to it.
type countingWriter struct {
	io.Writer
	n int64
}

// Write implements io.Writer.
func (c *countingWriter) Write(b []byte) (int, error) {
	n, err := c.Writer.Write(b)
	c.n += int64(n)
	return n, err
}

var snapshotInspectCommand = &command{
	name: "snapshot inspect", args: "FILE", summary: "Verify a backup and summarize it. Exits with 10 if it is corrupt.",
	details: "keyed_requests counts HTTP idempotency keys, which messages excludes. digest covers the whole\n" +
		"state, including the cluster ID; data_digest covers only keys and inbox data.",
	examples: "kvclient snapshot inspect kvonce.backup\nkvclient snapshot inspect - < kvonce.backup\n", minArgs: 1, maxArgs: 1,
	prepare: noFlags(func(_ context.Context, a *app, args []string) error {
		name, file := args[0], a.stdin
		if name != "-" {
			f, err := os.Open(name)
			if err != nil {
				return err
			}
			defer f.Close()
			file = f
		}
		size := &countingWriter{Writer: io.Discard}
		c, h, err := a.inspect(name, io.TeeReader(file, size))
		if err != nil {
			return err
		}
		return a.printBackupSummary(c, h, size.n)
	}),
}

// inspect reads and verifies an entire backup.
func (a *app) inspect(name string, r io.Reader) (*fsm.Contents, backup.Header, error) {
	if isTerminal(a.stderr) { // Write to standard error only on a terminal, because scripts expect only errors there.
		r = io.TeeReader(r, report.NewCounter(func(n uint64) { _, _ = fmt.Fprintf(a.stderr, "%d MiB of the backup read\n", n>>20) }))
	}
	c, h, err := backup.Inspect(r)
	if _, bad := errors.AsType[*backup.InvalidError](err); bad {
		err = failure("snapshot", codeDamaged, client.NotApplied, "%s: %v", name, err)
	}
	return c, h, err
}

// summaryRow is one line of a backup's summary.
type summaryRow struct {
	name  string
	value any
}

// backupSummary describes a backup. The contents are nil if this version cannot decode them.
func backupSummary(c *fsm.Contents, h backup.Header, size int64) []summaryRow {
	origin := []summaryRow{
		{"cluster_name", h.ClusterName}, {"cluster_id", h.Cluster}, {"time", h.Time.Format(time.RFC3339)}, {"node", h.Node}, {"version", h.Version},
	}
	if c == nil {
		return append(origin, []summaryRow{{"index", h.Index}, {"feature_level", h.FeatureLevel}, {"bytes", size},
			{"note", "only the checksums were verified, because the feature level is newer than this kvclient"}}...)
	}
	return append(origin, []summaryRow{
		{"index", c.Index}, {"revision", c.Revision}, {"feature_level", c.Level},
		{"keys", c.Keys}, {"clients", c.Clients}, {"messages", c.Messages}, {"dead_letters", c.DeadLetters}, {"keyed_requests", c.Requests},
		{"bytes", size}, {"digest", fmt.Sprintf("%016x", c.Digest)}, {"data_digest", fmt.Sprintf("%016x", c.DataDigest)},
	}...)
}

// printBackupSummary prints a summary of a backup's contents.
func (a *app) printBackupSummary(c *fsm.Contents, h backup.Header, size int64) error {
	rows := backupSummary(c, h, size)
	if a.output == "json" {
		f := fields{}
		for _, r := range rows {
			f[r.name] = r.value
		}
		return a.json(f)
	}
	for _, r := range rows {
		a.printf("%-14s %v\n", r.name, r.value)
	}
	return nil
}
