package raftguard

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// panicGrace is how long a storage error is withheld from Raft, because the error would make Raft
// panic. The delay lets the process exit first, with a clear message and exit code.
const panicGrace = 5 * time.Second

// stableStoreError reports that a term or vote could not be written.
type stableStoreError struct {
	Key string // Raft's key for the value being written
	Err error
}

func (e *stableStoreError) Error() string {
	return fmt.Sprintf("cannot write Raft %s: %v", e.Key, e.Err)
}

// Unwrap returns the store's error.
func (e *stableStoreError) Unwrap() error { return e.Err }

// WatchedStable monitors writes of terms and votes, as WatchedLog does for log entries. Raft panics
// if it cannot store its term, so WatchedStable calls fatal before returning the error.
type WatchedStable struct {
	raft.StableStore
	limit time.Duration
	fatal func(error)
}

// NewWatchedStable wraps a stable store. The result should in turn be wrapped by a VoteStore. The
// fatal function receives a *stableStoreError if a write fails, or a *DiskStallError if a write is
// blocked for longer than the given limit.
func NewWatchedStable(inner raft.StableStore, limit time.Duration, fatal func(error)) *WatchedStable {
	return &WatchedStable{StableStore: inner, limit: limit, fatal: fatal}
}

// Set implements raft.StableStore.
func (w *WatchedStable) Set(key, v []byte) error {
	return w.watch(key, func() error { return w.StableStore.Set(key, v) })
}

// SetUint64 implements raft.StableStore.
func (w *WatchedStable) SetUint64(key []byte, v uint64) error {
	return w.watch(key, func() error { return w.StableStore.SetUint64(key, v) })
}

func (w *WatchedStable) watch(key []byte, write func() error) error {
	stopWatching := nonblock.AfterStall(w.limit, func() { w.fatal(&DiskStallError{w.limit}) })
	err := write()
	stopWatching()
	if err == nil {
		return nil
	}
	failed := &stableStoreError{string(key), err}
	w.fatal(failed)
	<-time.After(panicGrace)
	return failed
}
