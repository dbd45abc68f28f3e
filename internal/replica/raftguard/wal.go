package raftguard

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/types"

	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/internal/sys/inventory"
)

// segmentSize is the size of a log segment file in bytes. The space is preallocated when the
// segment is created, and freed once all of its entries are deleted.
const segmentSize = 16 << 20

// WAL is a log store that performs one fsync per append. It wraps hashicorp/raft-wal v0.4.2 and
// adds five guards:
//
//   - The library treats corruption at the tail as a torn write, which would drop acknowledged
//     entries. A separate file therefore records the last index; see endMark.
//   - The segment list is stored as JSON with a checksum.
//   - Deleted entries cannot be read; see GetLog.
//   - A full last segment does not block appends after a restart; see sealFullSegment.
//   - Nothing is appended to a torn or unsynced tail; see recoverTail.
type WAL struct {
	*wal.WAL
	end *endMark
	// deleting serializes deletions, because each derives the end mark from the log's bounds.
	deleting sync.Mutex
}

// CreateWAL creates an empty log in dir, which must not exist. A crash during the call may leave a
// partial log.
func CreateWAL(dir string) (*WAL, error) {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	if err := (segments{dir}).CommitState(types.PersistentState{}); err != nil {
		return nil, err
	}
	if err := createEndMark(dir); err != nil {
		return nil, err
	}
	return OpenWAL(dir)
}

// OpenWAL opens the log in dir. It returns a *CorruptionError if any of its files is missing or
// corrupt.
func OpenWAL(dir string) (*WAL, error) { return OpenTrackedWAL(dir, nil) }

// OpenTrackedWAL is like OpenWAL, and keeps the log's files in an inventory.
func OpenTrackedWAL(dir string, files *inventory.Files) (*WAL, error) {
	end, err := openEndMark(dir)
	if err != nil {
		return nil, classifyOpenError(err)
	}
	if err := (segments{dir}).recoverTail(end.indexAtOpen); err != nil {
		return nil, errors.Join(classifyOpenError(err), end.Close())
	}
	log, err := wal.Open(dir,
		wal.WithMetaStore(segmentList(dir, files)),
		wal.WithSegmentSize(segmentSize),
		wal.WithLogger(hclog.NewNullLogger()),
		wal.WithSegmentFiler(segmentFiler(dir, files)))
	if err != nil {
		return nil, errors.Join(classifyOpenError(err), end.Close())
	}
	last, err := log.LastIndex()
	if err == nil && last < end.indexAtOpen {
		err = &CorruptionError{dir, fmt.Sprintf("the log ends at entry %d, but entry %d was stored", last, end.indexAtOpen)}
	}
	if err != nil {
		return nil, errors.Join(err, log.Close(), end.Close())
	}
	return &WAL{WAL: log, end: end}, nil
}

// classifyOpenError converts errors for missing or corrupt files into a *CorruptionError. Errors
// that may be transient, such as running out of file descriptors, are returned unchanged.
func classifyOpenError(err error) error {
	var path *fs.PathError
	switch {
	case errors.Is(err, fs.ErrNotExist) && errors.As(err, &path):
		return &CorruptionError{path.Path, "it is missing"}
	case errors.Is(err, types.ErrCorrupt), errors.Is(err, io.EOF):
		return &CorruptionError{"the log", err.Error()}
	}
	return err
}

// StoreLog implements raft.LogStore.
func (w *WAL) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. The entries must be contiguous, with no gap after the last
// stored entry.
func (w *WAL) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	err := w.WAL.StoreLogs(logs)
	// The library does not report why it could not create the next segment.
	if errors.Is(err, types.ErrSealed) {
		return fmt.Errorf("cannot create a log segment; check whether the disk is full or out of inodes: %w", err)
	}
	if err != nil {
		return err
	}
	return w.end.set(logs[len(logs)-1].Index)
}

// GetLog implements raft.LogStore. It works around three faults in the library:
//
//   - It still returns entries that were deleted from the start of its newest segment.
//   - Its decoder can panic on corrupt data.
//   - It may close a segment during a read if the start of the log is being deleted. GetLog then
//     retries, and may find that the entry is gone.
func (w *WAL) GetLog(index uint64, out *raft.Log) (err error) {
	first, err := w.FirstIndex()
	if err != nil {
		return err
	}
	if index < first {
		return raft.ErrLogNotFound
	}
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", types.ErrCorrupt, r)
		}
	}()
	err = w.WAL.GetLog(index, out)
	if errors.Is(err, fs.ErrClosed) {
		return w.GetLog(index, out)
	}
	return err
}

// DeleteRange implements raft.LogStore. The range must be a prefix or a suffix of the log.
func (w *WAL) DeleteRange(low, high uint64) error {
	w.deleting.Lock()
	defer w.deleting.Unlock()
	first, last, err := Bounds(w)
	if err != nil || low > last { // An installed snapshot may just have emptied the log.
		return err
	}
	// Lower the end mark before deleting. In the opposite order, a crash between the two steps
	// would look like corruption.
	if high >= last {
		newLast := uint64(0)
		if low > first {
			newLast = low - 1
		}
		if err := w.end.lower(newLast); err != nil {
			return err
		}
	}
	return w.WAL.DeleteRange(low, high)
}

// Close closes the log's files. The store must not be used afterwards.
func (w *WAL) Close() error { return errors.Join(w.WAL.Close(), w.end.Close()) }

// segments stores the list of a log's segments in a file.
type segments struct{ dir string }

const segmentsFile = "segments"

func (s segments) path() string { return filepath.Join(s.dir, segmentsFile) }

// Load implements types.MetaStore.
func (s segments) Load(string) (state types.PersistentState, err error) {
	content, err := os.ReadFile(s.path())
	if err != nil {
		return state, err
	}
	text, sum, ok := cutSum(content)
	if !ok || sum != sumOfValue([]byte(segmentsFile), text) {
		return state, fmt.Errorf("%w: checksum mismatch in %s", types.ErrCorrupt, s.path())
	}
	err = json.Unmarshal(text, &state)
	return state, err
}

// CommitState implements types.MetaStore.
func (s segments) CommitState(state types.PersistentState) error {
	text, err := json.Marshal(state)
	if err != nil {
		return err
	}
	return durable.WriteFile(s.path(), appendSum(text, sumOfValue([]byte(segmentsFile), text)))
}

// errOnlyLog is returned by the stable store methods. Terms and votes are stored elsewhere.
var errOnlyLog = errors.New("this store holds only log entries")

// GetStable implements types.MetaStore.
func (segments) GetStable([]byte) ([]byte, error) { return nil, errOnlyLog }

// SetStable implements types.MetaStore.
func (segments) SetStable(_, _ []byte) error { return errOnlyLog }

// Close implements types.MetaStore.
func (segments) Close() error { return nil }
