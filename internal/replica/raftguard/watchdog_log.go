package raftguard

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// deleteChunk is the maximum number of entries deleted in one transaction, for stores that are not
// split into segment files. Compacting in a single transaction would block appends.
const deleteChunk = 4096

// DiskStallError reports that a write has taken longer than Limit and is still blocked.
type DiskStallError struct{ Limit time.Duration }

func (e *DiskStallError) Error() string {
	return fmt.Sprintf("disk stall: a write has taken more than %v", e.Limit)
}

// LogStoreError reports that a write to the log failed. After a failed fsync, the state of the disk
// is unknown.
type LogStoreError struct{ Err error }

func (e *LogStoreError) Error() string { return fmt.Sprintf("cannot write the Raft log: %v", e.Err) }

// Unwrap returns the store's error.
func (e *LogStoreError) Unwrap() error { return e.Err }

// WatchedLog times every write to a log store, and treats a stalled or failed write as fatal
// (hashicorp/raft #503, #614).
type WatchedLog struct {
	raft.LogStore
	// Took, if not nil, is called with the duration of each successful write. It must be set before
	// the first write.
	Took   func(time.Duration)
	limit  time.Duration
	fatal  func(error)
	once   sync.Once                     // calls fatal
	failed atomic.Pointer[LogStoreError] // the first failure; it is never cleared

	// These are the fields of LogStats.
	last, writes, entries, bytes atomic.Int64
}

// LogStats counts the writes of a WatchedLog since it was created.
type LogStats struct {
	Writes  int64         // calls that stored entries
	Entries int64         // entries stored
	Bytes   int64         // total size of the entries' data and extensions
	Last    time.Duration // duration of the most recent write
}

// NewWatchedLog wraps a log store. The wrapper calls fatal, at most once, when a write fails or has
// been blocked for longer than the given limit. The fatal function runs on the writing goroutine or
// on a timer goroutine. It must terminate the process: returning an error is not enough, because a
// stalled write may still reach the disk.
func NewWatchedLog(inner raft.LogStore, limit time.Duration, fatal func(error)) *WatchedLog {
	return &WatchedLog{LogStore: inner, limit: limit, fatal: fatal}
}

// LastWrite returns how long the last write took.
func (w *WatchedLog) LastWrite() time.Duration { return time.Duration(w.last.Load()) }

// Stats returns the counters. They are not read atomically as a group.
func (w *WatchedLog) Stats() LogStats {
	return LogStats{Writes: w.writes.Load(), Entries: w.entries.Load(), Bytes: w.bytes.Load(), Last: w.LastWrite()}
}

// StoreLog implements raft.LogStore.
func (w *WatchedLog) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. After one failure it rejects all writes, because a later
// successful write would hide the fact that data was lost.
func (w *WatchedLog) StoreLogs(logs []*raft.Log) error {
	start := time.Now()
	err := w.watch(func() error { return w.LogStore.StoreLogs(logs) })
	took := time.Since(start)
	w.last.Store(int64(took))
	if err == nil {
		w.count(logs)
		if w.Took != nil {
			w.Took(took)
		}
	}
	return err
}

func (w *WatchedLog) count(logs []*raft.Log) {
	bytes := 0
	for _, l := range logs {
		bytes += len(l.Data) + len(l.Extensions)
	}
	w.writes.Add(1)
	w.entries.Add(int64(len(logs)))
	w.bytes.Add(int64(bytes))
}

// watch runs one disk write, and calls fatal if it stalls or fails.
func (w *WatchedLog) watch(write func() error) error {
	if failed := w.failed.Load(); failed != nil {
		return failed
	}
	stopWatching := nonblock.AfterStall(w.limit, func() { w.die(&DiskStallError{w.limit}) })
	defer stopWatching()
	err := write()
	if err == nil {
		return nil
	}
	failed := &LogStoreError{err}
	w.failed.CompareAndSwap(nil, failed)
	w.die(failed)
	return failed
}

func (w *WatchedLog) die(err error) { w.once.Do(func() { w.fatal(err) }) }

// DeleteRange implements raft.LogStore. It deletes in chunks so that appends can run in between.
//
// The order of the chunks matters: a crash must not leave a gap, because a node cannot start if an
// entry between its snapshot and its last index is missing.
//
//   - Compaction, and discarding entries that conflict with a snapshot, remove a prefix. It is
//     deleted in ascending order, so a crash leaves a log that starts later.
//   - A conflict with the leader removes a suffix. It is deleted in descending order, so a crash
//     leaves a log that ends earlier.
//   - A range that covers the whole log may be either. It is deleted in ascending order, because
//     entries may be appended concurrently. A conflict has few enough entries to fit in one chunk.
func (w *WatchedLog) DeleteRange(low, high uint64) error {
	first, last, err := Bounds(w)
	if err != nil {
		return err
	}
	// Raft may pass indexes outside the log. For example, compacting an empty log starts at 0.
	low = max(low, first)
	high = min(high, last)
	isEmpty := first == 0 || low > high
	isSuffix := low > first
	switch {
	case isEmpty:
		return nil
	case isMonotonic(w.LogStore):
		return w.delete(low, high)
	case isSuffix:
		return w.deleteDescending(low, high)
	default:
		return w.deleteAscending(low, high)
	}
}

// isMonotonic reports whether a store disallows gaps. Such a store deletes a prefix by dropping
// whole files, so it needs no chunking.
func isMonotonic(s raft.LogStore) bool {
	m, ok := s.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

func (w *WatchedLog) deleteAscending(low, high uint64) error {
	for ; high-low >= deleteChunk; low += deleteChunk {
		if err := w.delete(low, low+deleteChunk-1); err != nil {
			return err
		}
	}
	return w.delete(low, high)
}

func (w *WatchedLog) deleteDescending(low, high uint64) error {
	for ; high-low >= deleteChunk; high -= deleteChunk {
		if err := w.delete(high-deleteChunk+1, high); err != nil {
			return err
		}
	}
	return w.delete(low, high)
}

func (w *WatchedLog) delete(low, high uint64) error {
	return w.watch(func() error { return w.LogStore.DeleteRange(low, high) })
}
