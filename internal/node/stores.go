package node

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/faultpoint"
	"github.com/kvonce/kvonce/internal/raftguard"
	"github.com/kvonce/kvonce/internal/replica"
)

// Values of Config.LogStore.
const (
	// LogInWAL keeps the log in files of its own, which takes one sync for an append.
	LogInWAL = "wal"
	// LogInBolt keeps the log beside the votes, as versions do that know no other place. It takes two syncs.
	LogInBolt = "boltdb"
)

// createStores makes the stores of log and votes in a new folder, and fills them.
func createStores(dir string, inWAL bool, fill func(raft.LogStore, raft.StableStore) error) (err error) {
	bolt, err := raftguard.OpenBolt(filepath.Join(dir, boltFile))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, bolt.Close()) }()
	var logs raft.LogStore = bolt
	if inWAL {
		files, err := raftguard.CreateWAL(filepath.Join(dir, walFolder))
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, files.Close()) }()
		logs = files
	}
	return fill(raftguard.NewCheckedLog(logs, nil), raftguard.NewCheckedStable(bolt))
}

func (r *running) openStores() (s replica.Stores, err error) {
	r.trimBackups()
	dir := r.dir.raft()
	if err := raftguard.PrepareSnapshotDir(dir); err != nil {
		return s, fmt.Errorf("snapshots: %w", err)
	}
	logs, stable, err := r.openLog(dir)
	if err != nil {
		return s, damagedIsUnfit(err)
	}
	if err := raftguard.VerifySnapshots(dir, logs); err != nil {
		return s, damagedIsUnfit(err)
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(dir, keptSnapshots, replica.RaftLogger(r.log))
	if err != nil {
		return s, fmt.Errorf("snapshots: %w", err)
	}
	s = replica.Stores{Logs: faultpoint.Log{LogStore: logs}, Stable: stable, Snapshots: raftguard.NewCheckedSnapshots(snapshots, dir)}
	return s, r.dir.requireData(s)
}

// openLog opens log and votes, and reads them once: what is damaged must not be half read.
func (r *running) openLog(dir string) (*raftguard.CheckedLog, *raftguard.CheckedStable, error) {
	path := filepath.Join(dir, boltFile)
	if err := raftguard.VerifyBolt(path); err != nil {
		return nil, nil, err
	}
	if err := r.moveLog(dir); err != nil {
		return nil, nil, err
	}
	bolt, err := openBolt(path, r.dir.id.inWAL())
	if err != nil {
		return nil, nil, err
	}
	r.closes = append(r.closes, bolt)
	var store raft.LogStore = bolt
	if r.dir.id.inWAL() {
		files, err := raftguard.OpenWAL(filepath.Join(dir, walFolder))
		if err != nil {
			return nil, nil, err
		}
		r.closes = append(r.closes, files)
		store = files
	}
	logs, stable := raftguard.NewCheckedLog(store, r.guardFailed), raftguard.NewCheckedStable(bolt)
	lastTerm, err := logs.Verify()
	if err == nil {
		err = stable.Verify(lastTerm)
	}
	return logs, stable, err
}
