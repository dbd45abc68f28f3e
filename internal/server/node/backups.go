package node

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/sys/nonblock"
	"github.com/kvonce/kvonce/internal/sys/progress"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// backupCheckInterval is how often a node checks whether a backup is due. backupRetryDelay is
	// the delay after the first failed backup; it doubles with each further failure.
	backupCheckInterval = time.Second
	backupRetryDelay    = 10 * time.Second
	// backupStallTimeout is how long one write may block before the backup is given up. A backup
	// keeps an old version of the state in memory and in the archive.
	backupStallTimeout = time.Minute
)

// Backups configures the scheduled backups that a node takes while it is the leader.
type Backups struct {
	Dir   string        // may be shared between nodes; empty disables backups
	Every time.Duration // at least 1 s
	Keep  int           // number of backups to retain, at least 1
}

func (b *Backups) validate() error {
	switch {
	case b.Dir == "":
		return nil
	case b.Every < time.Second:
		return errors.New("--backup-every must be at least 1s")
	case b.Keep < 1:
		return errors.New("--backup-keep must be at least 1")
	}
	return nil
}

// interval returns the time between backups, or 0 if backups are disabled.
func (b *Backups) interval() time.Duration {
	if b.Dir == "" {
		return 0
	}
	return b.Every
}

// trimBackups deletes old backups at startup if Backups.Keep has been lowered, even on a follower.
// It runs before the log is opened, because the backups may have filled the disk that holds the
// log.
func (n *Node) trimBackups(cluster fsm.ID) {
	c := n.config.Backups
	if c.Dir == "" {
		return
	}
	store := &backup.Store{Dir: c.Dir, Cluster: cluster, Keep: c.Keep}
	if err := nonblock.Try(func() error { store.RemoveAbandoned(); return store.Trim(time.Now()) }); err != nil {
		n.log.Warn("cannot remove the backups above --backup-keep", "folder", c.Dir, "error", err)
	}
}

// runBackups runs scheduleBackups until ctx is cancelled, even if the backup directory hangs.
func (n *Node) runBackups(ctx context.Context) {
	if err := nonblock.Run(ctx, n.scheduleBackups); err != nil {
		n.log.Warn("stopping without waiting for the backup directory", "folder", n.config.Backups.Dir, "error", err)
	}
}

// scheduleBackups takes a backup whenever this node is the leader and the newest backup is too old.
func (n *Node) scheduleBackups(ctx context.Context) {
	c, delay, retryAt := n.config.Backups, backupRetryDelay, time.Time{}
	if c.Dir == "" {
		return
	}
	for tick := time.Tick(backupCheckInterval); nextTick(ctx, tick); {
		k, now := n.replica.Load(), time.Now()
		if !k.View().Initialized() {
			continue
		}
		store := &backup.Store{Dir: c.Dir, Cluster: k.View().ClusterID(), Keep: c.Keep}
		n.backupIO.Begin(nonblock.Patience)
		if !k.Stats().ClockAlarm {
			store.RemoveAbandoned()
		}
		newest, err := store.Newest(now)
		unmounted := n.backupVolume.Check() != nil // backupWarnings reports it
		n.backupIO.End()
		n.service.BackedUp(newest)
		now = time.Now() // The directory may have been stalled for a long time.
		if unmounted || k.Leads() != nil || now.Before(retryAt) || (err == nil && now.Sub(newest) < c.Every) {
			continue
		}
		if err = n.backUp(ctx, store, now); err == nil {
			delay = backupRetryDelay
		} else if ctx.Err() == nil {
			n.log.Error("scheduled backup failed; will retry", "folder", c.Dir, "pause", delay, "error", err)
			retryAt, delay = now.Add(delay), min(2*delay, max(c.Every, backupRetryDelay))
		}
	}
}

// backUp writes one backup. It stops early if ctx is cancelled.
func (n *Node) backUp(ctx context.Context, store *backup.Store, now time.Time) error {
	written := progress.NewCounter(func(bytes uint64) { n.log.Info("writing a backup", "MiB", bytes>>20) })
	n.backupIO.Begin(backupStallTimeout)
	defer n.backupIO.End()
	err := store.Add(now, func(file io.Writer) error {
		return nonblock.Copy(ctx, io.MultiWriter(file, written), backupStallTimeout, &n.backupIO, func(w io.Writer) error {
			return n.service.SaveSnapshot(transport.WithCredentials(ctx, access.Credentials{Local: true}), &kvoncev1.SaveSnapshotRequest{}, w)
		})
	})
	if err == nil {
		n.service.BackedUp(now)
		n.log.Info("backup created", "folder", store.Dir, "took", time.Since(now))
	}
	return err
}
