package raftguard

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"
)

// File and directory names in the snapshot store. The snapshotSum file holds the checksum of the
// metadata; Raft has its own checksum for the state.
const (
	snapshotsDir     = "snapshots"
	snapshotMetadata = "meta.json"
	snapshotState    = "state.bin"
	snapshotSum      = "meta.sum"
	unfinishedSuffix = ".tmp"
)

// PrepareSnapshotDir removes unfinished snapshots left by a crash. It also makes the snapshot
// directories accessible only to their owner, because Raft creates them world-readable. dir is the
// directory that the caller then passes to raft.NewFileSnapshotStore; the snapshots are in a
// subdirectory.
func PrepareSnapshotDir(dir string) error {
	snapshots := filepath.Join(dir, snapshotsDir)
	if err := os.MkdirAll(snapshots, 0o700); err != nil {
		return err
	}
	if err := os.Chmod(snapshots, 0o700); err != nil {
		return err
	}
	entries, err := os.ReadDir(snapshots)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		path := filepath.Join(snapshots, entry.Name())
		if strings.HasSuffix(entry.Name(), unfinishedSuffix) {
			err = os.RemoveAll(path)
		} else if entry.IsDir() {
			err = os.Chmod(path, 0o700)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// VerifySnapshots validates the metadata of all snapshots, and must run before Raft reads them.
// Raft's store silently skips a snapshot whose metadata is missing, is not JSON or has an unknown
// version, and sorts the rest by unverified metadata. A node could then start from an older
// snapshot even though the log entries after it are gone.
//
// The index of a corrupt snapshot is taken from its directory name. The snapshot is removed if a
// newer snapshot or the log covers that index, as happens after a crash while Raft was removing an
// old snapshot. Otherwise VerifySnapshots returns a *CorruptionError.
func VerifySnapshots(dir string, logs raft.LogStore) error {
	newestIntact, corrupt, err := verifyEachSnapshot(filepath.Join(dir, snapshotsDir))
	if err != nil {
		return err
	}
	for corruption, index := range corrupt {
		isCovered, err := covers(logs, newestIntact, index)
		if err != nil || !isCovered {
			return errors.Join(err, corruption)
		}
		if err := os.RemoveAll(corruption.What); err != nil { // the snapshot's directory
			return err
		}
	}
	return nil
}

// verifyEachSnapshot returns the index of the newest intact snapshot, and that of each corrupt one.
func verifyEachSnapshot(dir string) (newestIntact uint64, corrupt map[*CorruptionError]uint64, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0, nil, err
	}
	corrupt = map[*CorruptionError]uint64{}
	for _, entry := range entries {
		at, isSnapshot := parseSnapshotName(entry.Name())
		if !isSnapshot || !entry.IsDir() {
			continue
		}
		err := verifySnapshot(filepath.Join(dir, entry.Name()), at)
		corruption, isCorrupt := errors.AsType[*CorruptionError](err)
		switch {
		case err == nil:
			newestIntact = max(newestIntact, at.index)
		case isCorrupt:
			corrupt[corruption] = at.index
		default:
			return 0, nil, err
		}
	}
	return newestIntact, corrupt, nil
}

// parseSnapshotName parses a snapshot directory name, which Raft formats as term-index-timestamp.
func parseSnapshotName(name string) (at position, ok bool) {
	var timestamp uint64
	fields, _ := fmt.Sscanf(name, "%d-%d-%d", &at.term, &at.index, &timestamp)
	// Sscanf ignores a suffix, such as that of an unfinished snapshot.
	isWholeName := name == fmt.Sprintf("%d-%d-%d", at.term, at.index, timestamp)
	return at, fields == 3 && isWholeName
}

// covers reports whether a snapshot and the log after it together contain all entries up to index.
func covers(logs raft.LogStore, snapshotIndex, index uint64) (bool, error) {
	first, last, err := Bounds(logs)
	if err != nil {
		return false, err
	}
	if index <= snapshotIndex {
		return true, nil
	}
	logContinuesSnapshot := first > 0 && first <= snapshotIndex+1
	return logContinuesSnapshot && last >= index, nil
}

// verifySnapshot validates the metadata of the snapshot in dir.
func verifySnapshot(dir string, at position) error {
	text, err := os.ReadFile(filepath.Join(dir, snapshotMetadata))
	if errors.Is(err, fs.ErrNotExist) {
		return &CorruptionError{dir, "missing snapshot metadata"}
	}
	if err != nil {
		return err
	}
	sum, err := os.ReadFile(filepath.Join(dir, snapshotSum))
	switch {
	// The checksum file is missing if an older version wrote the snapshot, or if a crash
	// interrupted the write.
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case string(sum) != string(sumOfMetadata(text)):
		return &CorruptionError{dir, "snapshot metadata checksum mismatch"}
	}
	var meta raft.SnapshotMeta
	if err := json.Unmarshal(text, &meta); err != nil {
		return &CorruptionError{dir, "cannot parse snapshot metadata: " + err.Error()}
	}
	matchesName := meta.ID == filepath.Base(dir) && meta.Index == at.index && meta.Term == at.term
	isUsable := meta.Version == raft.SnapshotVersionMax && len(meta.Configuration.Servers) > 0
	if !matchesName || !isUsable {
		return &CorruptionError{dir, "metadata does not match the snapshot"}
	}
	return nil
}

func sumOfMetadata(text []byte) []byte {
	return appendSum(nil, xxhash.Sum64(text))
}
