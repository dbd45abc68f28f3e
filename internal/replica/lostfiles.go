package replica

import (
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
	}
}

// Halted reports whether Halt was called.
func (r *Replica) Halted() bool { return r.halted.Load() != nil }

// haltingStore never reports a failed write of the term once the replica has halted, because Raft
// would panic.
type haltingStore struct {
	raft.StableStore
	halted *atomic.Pointer[error]
}

// SetUint64 implements raft.StableStore.
func (s haltingStore) SetUint64(key []byte, v uint64) error {
	err := s.StableStore.SetUint64(key, v)
	if err != nil && s.halted.Load() != nil {
		select {}
	}
	return err
}
