package raftguard

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/internal/sys/inventory"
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
	for _, e := range entries {
		path := filepath.Join(snapshots, e.Name())
		if strings.HasSuffix(e.Name(), unfinishedSuffix) {
			err = os.RemoveAll(path)
		} else if e.IsDir() {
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
// old snapshot. Otherwise VerifySnapshots returns a *DamagedError.
func VerifySnapshots(dir string, logs raft.LogStore) error {
	entries, err := os.ReadDir(filepath.Join(dir, snapshotsDir))
	if err != nil {
		return err
	}
	var readable uint64
	corrupt := map[*DamagedError]uint64{}
	for _, e := range entries {
		at, ok := parseSnapshotName(e.Name())
		if !ok || !e.IsDir() {
			continue
		}
		var corruptErr *DamagedError
		switch err := verifySnapshot(filepath.Join(dir, snapshotsDir, e.Name()), at); {
		case err == nil:
			readable = max(readable, at.index)
		case errors.As(err, &corruptErr):
			corrupt[corruptErr] = at.index
		default:
			return err
		}
	}
	for corruptErr, index := range corrupt {
		if covered, err := covers(logs, readable, index); err != nil || !covered {
			return errors.Join(err, corruptErr)
		}
		if err := os.RemoveAll(corruptErr.What); err != nil {
			return err
		}
	}
	return nil
}

// parseSnapshotName parses a snapshot directory name, which Raft formats as term-index-timestamp.
func parseSnapshotName(name string) (at position, ok bool) {
	var ms uint64
	n, _ := fmt.Sscanf(name, "%d-%d-%d", &at.term, &at.index, &ms)
	return at, n == 3 && name == fmt.Sprintf("%d-%d-%d", at.term, at.index, ms)
}

// covers reports whether a snapshot and the log after it together contain all entries up to index.
// The snapshot argument is the snapshot's last index.
func covers(logs raft.LogStore, snapshot, index uint64) (bool, error) {
	first, err := logs.FirstIndex()
	if err != nil {
		return false, err
	}
	last, err := logs.LastIndex()
	return index <= snapshot || first > 0 && first <= snapshot+1 && last >= index, err
}

// verifySnapshot validates the metadata of the snapshot in dir.
func verifySnapshot(dir string, at position) error {
	text, err := os.ReadFile(filepath.Join(dir, snapshotMetadata))
	if errors.Is(err, fs.ErrNotExist) {
		return &DamagedError{dir, "missing snapshot metadata"}
	} else if err != nil {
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
		return &DamagedError{dir, "snapshot metadata checksum mismatch"}
	}
	var meta raft.SnapshotMeta
	if err := json.Unmarshal(text, &meta); err != nil {
		return &DamagedError{dir, "cannot parse snapshot metadata: " + err.Error()}
	}
	if meta.ID != filepath.Base(dir) || at != (position{meta.Index, meta.Term}) || meta.Version != raft.SnapshotVersionMax || len(meta.Configuration.Servers) == 0 {
		return &DamagedError{dir, "metadata does not match the snapshot"}
	}
	return nil
}

func sumOfMetadata(text []byte) []byte {
	return appendSum(nil, xxhash.Sum64(text))
}

// CheckedSnapshots adds a checksum to each snapshot's metadata, which includes the cluster
// membership. VerifySnapshots verifies the checksum.
type CheckedSnapshots struct {
	raft.SnapshotStore
	dir  string
	free func(dir string) (bytes uint64, err error)

	// removing serializes the steps that remove snapshots, so that none removes the tracked one.
	removing sync.Mutex
	files    *inventory.Files // see Track
	tracked  raft.SnapshotMeta
}

// NewCheckedSnapshots wraps the store that raft.NewFileSnapshotStore returned for dir.
func NewCheckedSnapshots(inner raft.SnapshotStore, dir string) *CheckedSnapshots {
	return &CheckedSnapshots{SnapshotStore: inner, dir: filepath.Join(dir, snapshotsDir), free: freeSpace}
}

// Create implements raft.SnapshotStore.
func (c *CheckedSnapshots) Create(v raft.SnapshotVersion, index, term uint64, members raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	if err := c.freeSpace(); err != nil {
		return nil, err
	}
	sink, err := c.SnapshotStore.Create(v, index, term, members, at, t)
	if err != nil {
		return nil, errors.Join(err, c.removeUnfinished(fmt.Sprintf("%d-%d-*", term, index)))
	}
	return &checkedSink{SnapshotSink: sink, store: c}, nil
}

// freeSpace removes the older snapshot early if the disk lacks the space for a third one. Without a
// new snapshot, a node could neither truncate its log nor clean up its archive.
func (c *CheckedSnapshots) freeSpace() error {
	list, err := c.List()
	if errors.Is(err, ErrUnreadableSnapshot) { // The new snapshot is the remedy.
		return nil
	}
	if err != nil || len(list) < 2 {
		return err
	}
	if free, err := c.free(c.dir); err != nil || free >= uint64(list[0].Size)+LogReserveBytes {
		return err
	}
	return c.RemoveOlder()
}

// RemoveOlder removes all snapshots but the newest.
func (c *CheckedSnapshots) RemoveOlder() error {
	c.removing.Lock()
	defer c.removing.Unlock()
	c.trackNewest()
	list, err := c.List()
	if err != nil || len(list) < 2 {
		return err
	}
	if err := durable.SyncDir(c.dir); err != nil { // the newest may have been renamed just now
		return err
	}
	for _, older := range list[1:] {
		err = errors.Join(err, os.RemoveAll(filepath.Join(c.dir, older.ID)))
	}
	return err
}

// removeUnfinished removes the partial snapshots that Raft's store leaves behind when the disk is
// full.
func (c *CheckedSnapshots) removeUnfinished(pattern string) error {
	dirs, err := filepath.Glob(filepath.Join(c.dir, pattern+unfinishedSuffix))
	for _, f := range dirs {
		err = errors.Join(err, os.RemoveAll(f))
	}
	return err
}

// syncEvery is the number of snapshot bytes written between fsyncs. A single large fsync at the end
// would delay the log's fsyncs.
const syncEvery = 4 << 20

// LogReserveBytes is the disk space that a snapshot must leave free for the log, because the node
// exits if it cannot write its log. Small snapshots are not checked, so that a node with little
// data can still compact its log on a nearly full disk.
const LogReserveBytes = 2 * segmentSize

type checkedSink struct {
	raft.SnapshotSink
	store    *CheckedSnapshots
	unsynced int
	closed   sync.Once
	err      error
}

// Write implements io.Writer.
func (s *checkedSink) Write(b []byte) (int, error) {
	n, err := s.SnapshotSink.Write(b)
	if s.unsynced += n; err != nil || s.unsynced < syncEvery {
		return n, err
	}
	s.unsynced = 0
	if free, err := s.store.free(s.store.dir); err != nil || free < LogReserveBytes {
		return n, errors.Join(err, fmt.Errorf("the snapshot would fill the disk: %d MiB free, %d MiB reserved for the log", free>>20, LogReserveBytes>>20))
	}
	return n, syncFile(filepath.Join(s.store.dir, s.ID()+unfinishedSuffix, snapshotState))
}

// syncFile fsyncs the named file, including data written through other file descriptors.
func syncFile(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// Close implements io.Closer. It is idempotent because Raft closes a sink twice.
func (s *checkedSink) Close() error {
	s.closed.Do(func() { s.err = s.close() })
	return s.err
}

// Cancel implements raft.SnapshotSink.
func (s *checkedSink) Cancel() error {
	return errors.Join(s.SnapshotSink.Cancel(), s.store.removeUnfinished(s.ID()))
}

// close closes the inner sink, which writes the metadata as its last step, and then writes the
// metadata's checksum.
func (s *checkedSink) close() error {
	s.store.removing.Lock()
	defer s.store.removing.Unlock()
	defer s.store.trackNewest()
	if err := s.SnapshotSink.Close(); err != nil {
		return errors.Join(err, s.store.removeUnfinished(s.ID()))
	}
	dir := filepath.Join(s.store.dir, s.ID())
	text, err := os.ReadFile(filepath.Join(dir, snapshotMetadata))
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, snapshotSum), sumOfMetadata(text))
}
