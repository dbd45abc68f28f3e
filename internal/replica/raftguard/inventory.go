package raftguard

import (
	"path/filepath"

	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/kvonce/kvonce/internal/sys/inventory"
)

// segmentFiler returns the library's access to the segments in dir. Unless files is nil, it keeps
// the log's files in that inventory.
func segmentFiler(dir string, files *inventory.Files) types.SegmentFiler {
	if files == nil {
		return segment.NewFiler(dir, walfs.New())
	}
	files.Hold(filepath.Join(dir, endFile))
	return segment.NewFiler(dir, trackedSegments{walfs.New(), files})
}

// trackedSegments implements types.VFS.
type trackedSegments struct {
	types.VFS
	files *inventory.Files
}

func (t trackedSegments) Create(dir, name string, size uint64) (types.WritableFile, error) {
	file, err := t.VFS.Create(dir, name, size)
	if err == nil {
		t.hold(dir, name)
	}
	return t.marked(file, dir, name), err
}

func (t trackedSegments) OpenWriter(dir, name string) (types.WritableFile, error) {
	file, err := t.VFS.OpenWriter(dir, name)
	if err == nil {
		t.hold(dir, name)
	}
	return t.marked(file, dir, name), err
}

func (t trackedSegments) OpenReader(dir, name string) (types.ReadableFile, error) {
	file, err := t.VFS.OpenReader(dir, name)
	if err == nil {
		t.hold(dir, name)
	}
	return file, err
}

func (t trackedSegments) hold(dir, name string) { t.files.Hold(filepath.Join(dir, name)) }

func (t trackedSegments) marked(file types.WritableFile, dir, name string) *markedSegment {
	return &markedSegment{WritableFile: file, files: t.files, path: filepath.Join(dir, name)}
}

func (t trackedSegments) Delete(dir, name string) error {
	t.files.Drop(filepath.Join(dir, name))
	return t.VFS.Delete(dir, name)
}

// markedSegment marks the end of each synced append, where the library stores its checksum. The
// library never writes or syncs a segment concurrently.
type markedSegment struct {
	types.WritableFile
	files *inventory.Files
	path  string
	// last holds the final bytes of the latest write, and offset is their position in the file.
	offset int64
	last   [inventory.MarkBytes]byte
}

func (s *markedSegment) WriteAt(b []byte, offset int64) (int, error) {
	written, err := s.WritableFile.WriteAt(b, offset)
	markStart := written - inventory.MarkBytes
	if err == nil && markStart >= 0 {
		s.offset = offset + int64(markStart)
		s.last = [inventory.MarkBytes]byte(b[markStart:])
	}
	return written, err
}

func (s *markedSegment) Sync() error {
	err := s.WritableFile.Sync()
	if err == nil && s.offset > 0 {
		s.files.Mark(s.path, s.offset, s.last)
	}
	return err
}

// segmentList is like segmentFiler, for the list of segments.
func segmentList(dir string, files *inventory.Files) types.MetaStore {
	if files == nil {
		return segments{dir}
	}
	t := trackedList{segments{dir}, files}
	t.hold()
	return t
}

type trackedList struct {
	segments
	files *inventory.Files
}

func (t trackedList) hold() {
	t.files.Hold(t.path())
	t.files.MarkEnd(t.path())
}

func (t trackedList) CommitState(state types.PersistentState) error {
	t.files.Expect(t.path())
	err := t.segments.CommitState(state)
	if err == nil {
		t.hold()
	}
	return err
}

// Track keeps the newest snapshot, which is the only one that a restart needs, in an inventory.
// Call it before the store is used.
func (c *CheckedSnapshots) Track(files *inventory.Files) {
	c.files = files
	c.trackNewest()
}

// trackNewest never goes back to an older snapshot, which would hide the loss of the newest.
func (c *CheckedSnapshots) trackNewest() {
	if c.files == nil {
		return
	}
	list, err := c.List()
	if err != nil || len(list) == 0 {
		return
	}
	newest := list[0]
	if newest.ID == c.tracked.ID || newest.Index < c.tracked.Index {
		return
	}
	for _, name := range []string{snapshotMetadata, snapshotState} {
		c.files.Drop(filepath.Join(c.dir, c.tracked.ID, name))
		c.files.Hold(filepath.Join(c.dir, newest.ID, name))
	}
	c.tracked = *newest
}
