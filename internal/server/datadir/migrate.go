package datadir

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft-wal/migrate"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/sys/durable"
)

const (
	walNew            = "wal.new" // renamed to walDir when complete
	migrateBatchBytes = 4 << 20   // maximum size of one append
)

// migrateLog moves the log to the given store. The directory's format determines which copy of the
// log is valid. A crash at any point therefore leaves one complete log, and the next start removes
// the other copy.
func (d *Dir) migrateLog(store string, log *slog.Logger) error {
	dir := d.raft()
	if store != "" && (store == LogInWAL) != d.id.inWAL() {
		log.Info("migrating the Raft log", "store", store)
		move := logToBolt
		if store == LogInWAL {
			move = logToWAL
		}
		if err := move(dir); err != nil {
			return fmt.Errorf("migrate the Raft log to %s: %w", store, err)
		}
		if err := d.setWAL(store == LogInWAL); err != nil {
			return err
		}
	}
	if d.id.inWAL() {
		return nil // openBolt removes any leftover BoltDB log
	}
	return errors.Join(os.RemoveAll(filepath.Join(dir, walDir)), os.RemoveAll(filepath.Join(dir, walNew)))
}

// openBolt opens the BoltDB vote store. If the log has moved to the WAL, it first drops any log
// entries left in the file, to free their space.
func openBolt(path string, moved bool) (*raftboltdb.BoltStore, error) {
	bolt, err := raftguard.OpenBolt(path)
	if err != nil || !moved {
		return bolt, err
	}
	first, err := bolt.FirstIndex()
	if err == nil && first == 0 {
		return bolt, nil
	}
	if err := errors.Join(err, bolt.Close()); err != nil {
		return nil, err
	}
	if err := raftguard.DropBoltLog(path); err != nil {
		return nil, err
	}
	return raftguard.OpenBolt(path)
}

func logToWAL(dir string) error {
	final, staged := filepath.Join(dir, walDir), filepath.Join(dir, walNew)
	if err := errors.Join(os.RemoveAll(final), os.RemoveAll(staged)); err != nil {
		return err
	}
	err := withBolt(filepath.Join(dir, boltFile), func(bolt *raftboltdb.BoltStore) error {
		files, err := raftguard.CreateWAL(staged)
		if err != nil {
			return err
		}
		return errors.Join(copyLog(files, bolt), files.Close())
	})
	if err != nil {
		return err
	}
	return errors.Join(durable.SyncDir(staged), os.Rename(staged, final), durable.SyncDir(dir))
}

func logToBolt(dir string) error {
	return withBolt(filepath.Join(dir, boltFile), func(bolt *raftboltdb.BoltStore) error {
		first, last, err := raftguard.Bounds(bolt)
		if err == nil && first > 0 { // these entries are left over from an interrupted migration
			err = bolt.DeleteRange(first, last)
		}
		if err != nil {
			return err
		}
		files, err := raftguard.OpenWAL(filepath.Join(dir, walDir))
		if err != nil {
			return err
		}
		return errors.Join(copyLog(bolt, files), files.Close())
	})
}

// withBolt opens a BoltDB store, passes it to the given function, and closes the store.
func withBolt(path string, use func(*raftboltdb.BoltStore) error) error {
	bolt, err := raftguard.OpenBolt(path)
	if err != nil {
		return err
	}
	return errors.Join(use(bolt), bolt.Close())
}

// copyLog copies all entries unchanged, including their checksums.
func copyLog(to, from raft.LogStore) error {
	if first, _, err := raftguard.Bounds(from); err != nil || first == 0 {
		return err
	}
	return migrate.CopyLogs(context.Background(), to, from, migrateBatchBytes, nil)
}
