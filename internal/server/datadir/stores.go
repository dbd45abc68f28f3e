package datadir

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

// Log stores.
const (
	LogInWAL  = "wal"    // raft-wal: one fsync per append
	LogInBolt = "boltdb" // the BoltDB file that also holds the votes: two fsyncs per append
)

// keptSnapshots is the number of snapshots retained on disk.
const keptSnapshots = 2

// InitLogStore selects the log store for a new directory. The default is LogInWAL. InitLogStore
// does nothing if the directory already has a log.
func (d *Dir) InitLogStore(store string) error {
	if d.id.Bootstrapped {
		return nil
	}
	return d.setWAL(store != LogInBolt)
}

// createStores creates and fills the log and vote stores in a new directory.
func createStores(dir string, inWAL bool, fill func(raft.LogStore, raft.StableStore) error) (err error) {
	bolt, err := raftguard.OpenBolt(filepath.Join(dir, boltFile))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, bolt.Close()) }()
	var logs raft.LogStore = bolt
	if inWAL {
		files, err := raftguard.CreateWAL(filepath.Join(dir, walDir))
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, files.Close()) }()
		logs = files
	}
	return fill(raftguard.NewCheckedLog(logs, nil), raftguard.NewCheckedStable(bolt))
}

// OpenStores opens and verifies the Raft stores. If logStore is not empty, it first migrates the
// log to that store. Corruption that is found later is reported to the fatal callback. The caller
// must call CloseStores even after an error.
func (d *Dir) OpenStores(logStore string, log *slog.Logger, fatal func(error)) (s replica.Stores, err error) {
	dir := d.raft()
	if err := raftguard.PrepareSnapshotDir(dir); err != nil {
		return s, fmt.Errorf("open snapshot store: %w", err)
	}
	logs, stable, err := d.openLog(logStore, log, fatal)
	if err != nil {
		return s, ExplainCorruption(err)
	}
	if err := raftguard.VerifySnapshots(dir, logs); err != nil {
		return s, ExplainCorruption(err)
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(dir, keptSnapshots, replica.RaftLogger(log))
	if err == nil {
		err = snapshots.ReapSnapshots() // a crash may have left one too many
	}
	if err != nil {
		return s, fmt.Errorf("open snapshot store: %w", err)
	}
	checked := raftguard.NewCheckedSnapshots(snapshots, dir)
	checked.Track(&d.files)
	d.trackFiles()
	s = replica.Stores{Logs: faultpoint.Log{LogStore: logs}, Stable: stable, Snapshots: checked}
	return s, d.requireData(s)
}

// OpenArchive opens the message archive. Call CloseStores even after an error.
func (d *Dir) OpenArchive(o archive.Options) (archive.Store, error) {
	o.Owner, o.LogReserveBytes = d.Identity().Directory, raftguard.LogReserveBytes
	o.Files = &d.files
	store, err := archive.Open(d.raft(), o)
	if err != nil {
		return nil, ExplainCorruption(err)
	}
	d.stores = append(d.stores, store)
	return store, nil
}

// CloseStores closes what OpenStores and OpenArchive opened.
func (d *Dir) CloseStores() (err error) {
	for _, store := range slices.Backward(d.stores) {
		err = errors.Join(err, store.Close())
	}
	d.stores = nil
	d.files.Clear()
	return err
}

// openLog opens the log store and the vote store, and verifies both completely before Raft reads
// from them.
func (d *Dir) openLog(logStore string, log *slog.Logger, fatal func(error)) (*raftguard.CheckedLog, *raftguard.CheckedStable, error) {
	path := filepath.Join(d.raft(), boltFile)
	if err := raftguard.VerifyBolt(path); err != nil {
		return nil, nil, err
	}
	if err := d.migrateLog(logStore, log); err != nil {
		return nil, nil, err
	}
	bolt, err := openBolt(path, d.id.inWAL())
	if err != nil {
		return nil, nil, err
	}
	d.stores = append(d.stores, bolt)
	var store raft.LogStore = bolt
	if d.id.inWAL() {
		files, err := raftguard.OpenTrackedWAL(filepath.Join(d.raft(), walDir), &d.files)
		if err != nil {
			return nil, nil, err
		}
		d.stores = append(d.stores, files)
		store = files
	}
	logs, stable := raftguard.NewCheckedLog(store, fatal), raftguard.NewCheckedStable(bolt)
	lastTerm, err := logs.Verify()
	if err == nil {
		err = stable.Verify(lastTerm)
	}
	return logs, stable, err
}

// requireData rejects a directory that belongs to a cluster but has neither a log nor a snapshot.
func (d *Dir) requireData(s replica.Stores) error {
	list, err := s.Snapshots.List()
	if err != nil || len(list) > 0 || d.Identity().Cluster == (ID{}) {
		return err
	}
	first, err := s.Logs.FirstIndex()
	if err == nil && first == 0 {
		err = replica.Unrecoverable("data directory %s has lost its snapshots and has no log entries; %s", d.path, replica.CorruptionAdvice)
	}
	return err
}

// ExplainCorruption marks a corruption error as unrecoverable and adds advice on how to fix it. It
// returns other errors unchanged.
func ExplainCorruption(err error) error {
	if _, explained := errors.AsType[*replica.UnrecoverableError](err); explained {
		return err
	}
	var corrupt *raftguard.CorruptionError
	if errors.As(err, &corrupt) || errors.Is(err, inbox.ErrArchiveCorrupt) {
		return replica.Unrecoverable("%w; %s", err, replica.CorruptionAdvice)
	}
	return err
}
