package node

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/access"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// backupCheck is how often a node looks whether a backup is due, backupPause the wait after the first that failed; it doubles.
	backupCheck = time.Second
	backupPause = 10 * time.Second
)

// Backups says which regular backups a node makes while it leads. The zero value is for none.
type Backups struct {
	// Dir is the folder for them, which the nodes may share.
	Dir string
	// Every is the time between two, at least a second.
	Every time.Duration
	// Keep is how many stay, at least 1.
	Keep int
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

// interval is the time between two, 0 when none are made.
func (b *Backups) interval() time.Duration {
	if b.Dir == "" {
		return 0
	}
	return b.Every
}

// trimBackups applies a lowered Keep at startup, on followers too. It runs before the log is
// opened, because the backups may have filled the disk that holds the log.
func (r *running) trimBackups() {
	c := r.config.Backups
	if c.Dir == "" {
		return
	}
	shelf := &backup.Shelf{Dir: c.Dir, Cluster: fsm.Incarnation(r.dir.identity().Cluster), Keep: c.Keep}
	if err := shelf.Trim(time.Now()); err != nil {
		r.log.Warn("cannot remove the backups above --backup-keep", "folder", c.Dir, "error", err)
	}
}

// keepBackups makes a backup whenever the newest in the folder is too old and this node leads, until ctx ends.
func (r *running) keepBackups(ctx context.Context) {
	c, pause, rest := r.config.Backups, backupPause, time.Time{}
	if c.Dir == "" {
		return
	}
	for tick := time.Tick(backupCheck); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		k, now := r.replica.Load(), time.Now()
		if !k.View().Born() {
			continue
		}
		shelf := &backup.Shelf{Dir: c.Dir, Cluster: k.View().Incarnation(), Keep: c.Keep}
		newest, err := shelf.Newest(now)
		r.service.BackedUp(newest)
		if k.Leads() != nil || now.Before(rest) || err == nil && now.Sub(newest) < c.Every {
			continue
		}
		if err = r.backUp(ctx, shelf, now); err == nil {
			pause = backupPause
		} else if ctx.Err() == nil {
			r.log.Error("no backup was made; it will be tried again", "folder", c.Dir, "pause", pause, "error", err)
			rest, pause = now.Add(pause), min(2*pause, max(c.Every, backupPause))
		}
	}
}

// backUp makes one backup, unless ctx ends.
func (r *running) backUp(ctx context.Context, shelf *backup.Shelf, now time.Time) error {
	err := shelf.Add(now, func(w io.Writer) error {
		return r.service.SaveSnapshot(transport.WithClaim(ctx, access.Claim{Local: true}), &kvoncev1.SaveSnapshotRequest{}, untilEnd{ctx, w})
	})
	if err == nil {
		r.service.BackedUp(now)
		r.log.Info("backup made", "folder", shelf.Dir, "took", time.Since(now))
	}
	return err
}

// untilEnd is a writer that fails when a context has ended.
type untilEnd struct {
	ctx context.Context
	io.Writer
}

// Write implements io.Writer.
func (u untilEnd) Write(b []byte) (int, error) {
	if err := u.ctx.Err(); err != nil {
		return 0, err
	}
	return u.Writer.Write(b)
}
