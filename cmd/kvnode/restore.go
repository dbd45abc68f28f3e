package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

// restoreOptions are the flags of kvnode restore.
type restoreOptions struct {
	nodeOptions
	datadir.RestoreOptions
	source    sourceOptions
	samePoint string      // the flags that select the restored point of a continuous backup
	pointTime time.Time   // the time of that point
	saved     nodeOptions // the flags that are only saved for the node
	// dropSuccessors confirms a restore that leaves out the writes of a successor cluster.
	dropSuccessors bool
}

func (o *restoreOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode restore")
	c := &o.config
	fs.StringVar(&c.ID, "id", "", "`ID` of the node in the new cluster (required)")
	fs.StringVar(&c.DataDir, "data-dir", "./kvonce-node", "data `directory` to create")
	fs.StringSliceVar(&o.cluster, "initial-cluster", nil, "comma-separated `list` of id=host:port: the Raft addresses of all new members, including this node")
	fs.StringVar(&c.ClusterName, "cluster-name", "", "`name` of the new cluster; defaults to the old name, which lets Go clients follow the new cluster")
	fs.StringVar(&o.Token, "cluster-token", "", "`text` that makes the cluster id unique; use the same value on all nodes, "+
		"and a new one each time you restore the same point at the same addresses")
	fs.BoolVar(&o.PauseConsumers, pauseFlag, true, pauseConsumersUsage+"; use the same value on all nodes. "+
		"Passing it also confirms that the backup of a successor cluster is left out")
	fs.StringVar(&c.LogStore, "log-store", "", "Raft log `store`: wal (the default) or boltdb")
	cli.Enum(fs, "log-store", datadir.LogInWAL, datadir.LogInBolt)
	nodeFlags := o.saved.flags()
	// These flags are not part of a backup. They are saved in the new data directory.
	for _, name := range slices.Concat(safeguards, continuousBackupFlags) {
		fs.AddFlag(nodeFlags.Lookup(name))
	}
	o.source.define(fs)
	configFlag(fs)
	return fs
}

// parse reads and validates the command line.
func (o *restoreOptions) parse(fs *pflag.FlagSet, args, env []string) error {
	if err := parse(fs, args, env); err != nil {
		return err
	}
	o.dropSuccessors = pauseWasRequested(fs)
	if fs.NArg() != 1 {
		return usagef("kvnode restore takes one backup: a location, a file, or - for standard input")
	}
	if o.config.ID == "" {
		return usagef("--id is missing")
	}
	if err := o.parseCluster(cli.Where(fs, "initial-cluster")); err != nil {
		return err
	}
	if err := o.saved.config.ContinuousBackup.Validate(); err != nil {
		return &usageError{err}
	}
	return nil
}

// runRestore creates a data directory from a backup.
func (m *Main) runRestore(ctx context.Context, args []string) error {
	var o restoreOptions
	fs := o.flags()
	if err := o.parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help([]string{"restore"})
	} else if err != nil {
		return err
	}
	restore := m.restoreFile
	if isLocation(fs.Arg(0)) {
		restore = m.restoreLocation
	}
	s, err := restore(ctx, fs, &o)
	if err != nil {
		return interruption(ctx, explainDiskFailure(err, o.config.DataDir, "--data-dir"))
	}
	m.printRestoreSummary(s, &o, fs.Lookup("config").Value.String())
	if c := &o.saved.config; c.Backups.Dir == "" && c.ContinuousBackup.Location == "" {
		m.out.Printf("Backups are off: a backup does not contain the old node's flags. Start the node with --backup-to or\n" +
			"--backup-dir, and with --backup-recipient, --audit-log and the TLS flags if you used them.\n")
	}
	if old := s.OldNodes(ctx); len(old) > 0 {
		_, _ = fmt.Fprintf(m.Stderr, oldClusterWarning, strings.Join(old, "\n  "))
	}
	return errors.Join(fs.Set("cluster-name", s.ClusterName()), o.saveFlags(fs))
}

func (m *Main) restoreFile(ctx context.Context, fs *pflag.FlagSet, o *restoreOptions) (_ *node.Restored, err error) {
	name, file := fs.Arg(0), io.NopCloser(m.Stdin)
	if name != "-" {
		if file, err = os.Open(name); err != nil {
			return nil, err
		}
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if i := slices.IndexFunc(pointFlags, fs.Changed); i >= 0 {
		return nil, usagef("--%s needs the location of a continuous backup; a backup file holds only one point", pointFlags[i])
	}
	m.tuneForReplay()
	read := progress.NewCounter(func(n uint64) { m.eprintf("restoring: %d MiB of the backup read\n", n>>20) })
	s, err := node.Restore(io.TeeReader(interruptible{ctx, file}, read), o.config, o.RestoreOptions)
	if _, bad := errors.AsType[*backup.InvalidError](err); bad {
		err = fmt.Errorf("cannot restore %s: %w", name, err)
	}
	return s, err
}

// interruptible is a reader that fails once its context is cancelled.
type interruptible struct {
	ctx    context.Context
	source io.Reader
}

func (r interruptible) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.source.Read(b)
}

// interruption replaces the error that a signal has caused.
func interruption(ctx context.Context, err error) error {
	if errors.Is(err, context.Canceled) && ctx.Err() != nil {
		return errors.New("interrupted; the unfinished data was removed")
	}
	return err
}

// explainDiskFailure gives the remedy for a full or failing disk under the directory that a flag
// selects. It drops the archive's own remedy, which is for a running node.
func explainDiskFailure(err error, dir, flag string) error {
	if err == nil {
		return nil
	}
	cause, _, _ := strings.Cut(err.Error(), "; check the disk")
	// The text is compared, because Raft's stores do not wrap the errors of the operating system.
	full := strings.Contains(cause, syscall.ENOSPC.Error()) || strings.Contains(cause, syscall.EDQUOT.Error())
	if !full && !errors.Is(err, archive.ErrFailed) {
		return err
	}
	return fmt.Errorf("%s; check the disk and the free space of %s, or choose another directory with %s, "+
		"and run this command again", cause, dir, flag)
}

const oldClusterWarning = `
warning: the old cluster appears to be running:
  %s
A restore creates a new cluster; it does not repair one member. If only this node lost its data, do
not start it from this directory: replace it under a new id (kvnode --join, kvclient member add).
Otherwise stop every old node before you start the restored ones.
`

// printRestoreSummary prints a summary and the next steps.
func (m *Main) printRestoreSummary(s *node.Restored, o *restoreOptions, configFile string) {
	var start nodeOptions
	rest := "..."
	if configFile != "" {
		rest = "--config " + configFile
	}
	// Ignore errors here, because the node reports them when it starts.
	_ = parse(start.flags(), []string{"--config=" + configFile}, m.Env)
	m.out.Printf("cluster  %x (%s)\ndigest   %016x, must be the same on all nodes\nkeys     %d\nmessages %d, including HTTP idempotency keys\n",
		s.ClusterID(), s.ClusterName(), s.Digest(), s.Keys(), s.Inbox().Stats().Records)
	m.reportForgotten(cmp.Or(o.pointTime, time.UnixMilli(int64(s.EntryWall()))))
	if o.samePoint != "" {
		m.out.Printf("To restore this point on the other hosts, use\n  %s\n", o.samePoint)
	}
	m.out.Printf("\nRestore and start every member; the cluster serves requests once all have connected:\n"+
		"  kvnode --id %s --data-dir %s --cluster-name %s --initial-cluster %s %s\n",
		o.config.ID, o.config.DataDir, s.ClusterName(), strings.Join(o.cluster, ","), rest)
	if configFile == "" {
		m.out.Printf("Replace ... with the node's --listen-raft, --listen-client and --listen-http.\n")
	}
	m.out.Printf("Check that every node printed this digest. It covers the new cluster's ID, so it differs from the backup's digest.\n")
	m.reportPause(s.Inbox().AllPaused(), s.Pauses)
	if s.Settings()[fsm.RequireTLS] != 0 && start.config.TLS.Certificate == "" {
		m.out.Printf("The node needs a certificate because require_tls is 1: add --tls-cert, --tls-key and --tls-ca.\n")
	}
	if s.Access().Enabled {
		m.out.Printf("Users and tokens come from the backup: repeat any later revocations. 'kvnode admin token' creates a token.\n")
	} else {
		m.out.Printf("Authentication is disabled in this backup: every client has full access until 'kvclient auth enable'.\n")
	}
}

// reportForgotten states what a cluster lacks that starts from the state at the given time.
func (m *Main) reportForgotten(after time.Time) {
	m.out.Printf("\nThe new cluster lacks all writes after %s. It forgets the message keys and\n"+
		"idempotency keys that were recorded since then, so those messages and requests can run again.\n",
		after.UTC().Format(replay.TimeLayout))
}
