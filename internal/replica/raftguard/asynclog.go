package raftguard

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Ahead is a log store that lets a leader write its log in parallel with replication. Raft sends an
// entry only after storing it. For a leader's commands, StoreLogs therefore returns immediately,
// and a goroutine appends the commands in batches. As a result, Raft counts the leader's copy as
// durable too early. Three rules keep that safe:
//
//   - The commit index never exceeds the result of Stored. Wait enforces this for the state
//     machine, and Transport enforces it for peers.
//   - A term is stored only after all entries of earlier terms (see Terms). In a later term, this
//     node therefore reports only entries that are on disk. During the leader's own term, no peer
//     queries the leader's log.
//   - Other entries, such as membership changes, are written before StoreLogs returns.
type Ahead struct {
	raft.LogStore
	isLeader atomic.Pointer[func() bool]

	mu      sync.Mutex
	changed *sync.Cond // signalled after each write
	// pending holds the entries that are not yet on disk, including those being written. Their
	// indexes are consecutive.
	pending []*raft.Log
	writing bool   // writePending is running
	stored  uint64 // the index of the last entry that was written
	failed  error  // the error of a failed write; it is never cleared
}

// NewAhead wraps a log store. The store must terminate the process when a write fails, as
// WatchedLog does.
func NewAhead(inner raft.LogStore) (*Ahead, error) {
	last, err := inner.LastIndex()
	a := &Ahead{LogStore: inner, stored: last}
	a.changed = sync.NewCond(&a.mu)
	return a, err
}

// SetLeads sets the function that reports whether this node is the leader. Until SetLeads is
// called, all writes are synchronous.
func (a *Ahead) SetLeads(isLeader func() bool) { a.isLeader.Store(&isLeader) }

// Stored returns the index of the last entry that is on this node's disk.
func (a *Ahead) Stored() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.stored
}

// Wait blocks until the entry at index is on disk. It returns an error if a write has failed.
func (a *Ahead) Wait(index uint64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for a.stored < index && a.failed == nil {
		a.changed.Wait()
	}
	return a.failed
}

// waitFlushed blocks until all pending entries are on disk or a write fails. The caller must hold
// mu.
func (a *Ahead) waitFlushed() error {
	for len(a.pending) > 0 && a.failed == nil {
		a.changed.Wait()
	}
	return a.failed
}

// StoreLog implements raft.LogStore.
func (a *Ahead) StoreLog(l *raft.Log) error { return a.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (a *Ahead) StoreLogs(logs []*raft.Log) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.canWriteAsync(logs) {
		return a.storeSync(logs)
	}
	if a.failed != nil {
		return a.failed
	}
	a.pending = append(a.pending, logs...)
	if !a.writing {
		a.writing = true
		go a.writePending()
	}
	return nil
}

func (a *Ahead) canWriteAsync(logs []*raft.Log) bool {
	isLeader := a.isLeader.Load()
	if isLeader == nil || !(*isLeader)() {
		return false
	}
	hasOtherEntries := slices.ContainsFunc(logs, func(entry *raft.Log) bool { return entry.Type != raft.LogCommand })
	return !hasOtherEntries
}

// storeSync waits until all pending entries are on disk, and then writes the given entries
// synchronously. The caller must hold mu, which is released during the write.
func (a *Ahead) storeSync(logs []*raft.Log) error {
	if err := a.waitFlushed(); err != nil || len(logs) == 0 {
		return err
	}
	a.mu.Unlock()
	err := a.LogStore.StoreLogs(logs)
	a.mu.Lock()
	a.recordWrite(logs, err)
	return err
}

// recordWrite records the result of a write and wakes all waiters. The caller must hold mu.
func (a *Ahead) recordWrite(logs []*raft.Log, err error) {
	if err != nil {
		a.failed = err
	} else {
		a.stored = logs[len(logs)-1].Index
	}
	a.changed.Broadcast()
}

// writePending writes batches of pending entries until none are left or a write fails.
func (a *Ahead) writePending() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for len(a.pending) > 0 && a.failed == nil {
		logs := a.pending
		a.mu.Unlock()
		err := a.LogStore.StoreLogs(logs)
		a.mu.Lock()
		if err == nil {
			a.pending = a.pending[len(logs):] // keep the entries added during the write
		}
		a.recordWrite(logs, err)
	}
	a.writing = false
}

// LastIndex implements raft.LogStore.
func (a *Ahead) LastIndex() (uint64, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if n := len(a.pending); n > 0 {
		return a.pending[n-1].Index, nil
	}
	return a.LogStore.LastIndex()
}

// FirstIndex implements raft.LogStore.
func (a *Ahead) FirstIndex() (uint64, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	first, err := a.LogStore.FirstIndex()
	if err == nil && first == 0 && len(a.pending) > 0 {
		first = a.pending[0].Index
	}
	return first, err
}

// GetLog implements raft.LogStore.
func (a *Ahead) GetLog(index uint64, out *raft.Log) error {
	if a.copyPending(index, out) {
		return nil
	}
	return a.LogStore.GetLog(index, out)
}

// copyPending copies an entry that is not yet on disk, and reports whether there was one.
func (a *Ahead) copyPending(index uint64, out *raft.Log) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.pending) == 0 || index < a.pending[0].Index {
		return false
	}
	offset := index - a.pending[0].Index
	if offset >= uint64(len(a.pending)) {
		return false
	}
	*out = *a.pending[offset]
	return true
}

// DeleteRange implements raft.LogStore. It waits only for the pending entries whose index is at
// most high. Waiting for all pending entries could block forever: compaction runs concurrently with
// Raft's main loop, and under load some entries are always pending.
func (a *Ahead) DeleteRange(low, high uint64) error {
	a.mu.Lock()
	for len(a.pending) > 0 && a.pending[0].Index <= high && a.failed == nil {
		a.changed.Wait()
	}
	err := a.failed
	a.mu.Unlock()
	return errors.Join(err, a.LogStore.DeleteRange(low, high))
}

// Terms wraps a stable store so that a term is written only after all pending log entries are on
// disk.
func (a *Ahead) Terms(inner raft.StableStore) raft.StableStore { return orderedTermStore{inner, a} }

type orderedTermStore struct {
	raft.StableStore
	log *Ahead
}

// SetUint64 implements raft.StableStore.
func (t orderedTermStore) SetUint64(key []byte, v uint64) error {
	t.log.mu.Lock()
	err := t.log.waitFlushed()
	t.log.mu.Unlock()
	if err != nil {
		<-time.After(panicGrace) // let the process exit before Raft panics
		return err
	}
	return t.StableStore.SetUint64(key, v)
}
