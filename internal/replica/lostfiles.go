package replica

import (
	"runtime"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// SetLostFiles records which of the node's files is lost, or nil if all are in place.
func (r *Replica) SetLostFiles(loss error) { r.lostFiles.Store(&loss) }

// LostFiles returns the loss that was passed to Halt, or else the one last passed to SetLostFiles.
func (r *Replica) LostFiles() error {
	if loss := r.halted.Load(); loss != nil {
		return *loss
	}
	if loss := r.lostFiles.Load(); loss != nil {
		return *loss
	}
	return nil
}

// Halt stops Raft permanently, without waiting. It takes the place of an exit on a node that has
// lost files: to its peers the node has crashed, but its last view can still be backed up.
func (r *Replica) Halt(loss error) {
	if r.halted.CompareAndSwap(nil, &loss) {
		r.machine.abandoned.Store(true)
		r.gate.close()
		r.raft.Shutdown()
		r.transport.Refuse()
	}
}

// Halted reports whether Halt was called.
func (r *Replica) Halted() bool { return r.halted.Load() != nil }

// haltingStore never reports a failed write of the term once the replica has halted, because Raft
// would panic. It ends Raft's goroutine instead.
type haltingStore struct {
	raft.StableStore
	halted *atomic.Pointer[error]
}

// SetUint64 implements raft.StableStore.
func (s haltingStore) SetUint64(key []byte, v uint64) error {
	err := s.StableStore.SetUint64(key, v)
	if err != nil && s.halted.Load() != nil {
		runtime.Goexit()
	}
	return err
}

// haltingLog is like haltingStore, for a failed read of the log. Only Raft may use it.
type haltingLog struct {
	raft.LogStore
	halted *atomic.Pointer[error]
}

// GetLog implements raft.LogStore.
func (l haltingLog) GetLog(index uint64, out *raft.Log) error {
	err := l.LogStore.GetLog(index, out)
	if err != nil && l.halted.Load() != nil {
		runtime.Goexit()
	}
	return err
}

// IsMonotonic implements raft.MonotonicLogStore.
func (l haltingLog) IsMonotonic() bool {
	m, ok := l.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}
