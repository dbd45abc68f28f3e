package raftguard

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/internal/sys/inventory"
)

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
func (c *CheckedSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64,
	transport raft.Transport,
) (raft.SnapshotSink, error) {
	if err := c.makeSpace(); err != nil {
		return nil, err
	}
	sink, err := c.SnapshotStore.Create(version, index, term, members, membersIndex, transport)
	if err != nil {
		return nil, errors.Join(err, c.removeUnfinished(fmt.Sprintf("%d-%d-*", term, index)))
	}
	return &checkedSink{SnapshotSink: sink, store: c}, nil
}

// makeSpace removes the older snapshot early if the disk lacks the space for a third one. Without a
// new snapshot, a node could neither truncate its log nor clean up its archive.
func (c *CheckedSnapshots) makeSpace() error {
	list, err := c.List()
	if errors.Is(err, ErrUnreadableSnapshot) { // The new snapshot is the remedy.
		return nil
	}
	if err != nil || len(list) < 2 {
		return err
	}
	free, err := c.free(c.dir)
	if err != nil {
		return err
	}
	needed := uint64(list[0].Size) + LogReserveBytes
	if free >= needed {
		return nil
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
	for _, dir := range dirs {
		err = errors.Join(err, os.RemoveAll(dir))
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
	unsynced int // bytes written since the last fsync
	closed   sync.Once
	closeErr error
}

// Write implements io.Writer.
func (s *checkedSink) Write(b []byte) (int, error) {
	written, err := s.SnapshotSink.Write(b)
	s.unsynced += written
	if err != nil || s.unsynced < syncEvery {
		return written, err
	}
	s.unsynced = 0
	if err := s.checkLogReserve(); err != nil {
		return written, err
	}
	return written, syncFile(filepath.Join(s.store.dir, s.ID()+unfinishedSuffix, snapshotState))
}

func (s *checkedSink) checkLogReserve() error {
	free, err := s.store.free(s.store.dir)
	if err == nil && free >= LogReserveBytes {
		return nil
	}
	diskFull := fmt.Errorf("the snapshot would fill the disk: %d MiB free, %d MiB reserved for the log",
		free>>20, LogReserveBytes>>20)
	return errors.Join(err, diskFull)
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
	s.closed.Do(func() { s.closeErr = s.close() })
	return s.closeErr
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
