package replica

import (
	"runtime"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// FileStatus records whether the node has lost data files, and whether that has halted Raft.
type FileStatus struct {
	lost, halted atomic.Pointer[error]
}

// Files returns the status of the node's data files.
func (r *Replica) Files() *FileStatus { return &r.files }

// SetLoss records which of the node's files is lost, or nil if all are in place.
func (f *FileStatus) SetLoss(loss error) { f.lost.Store(&loss) }

// Loss returns the loss that was passed to [Replica.Halt], or else the one last passed to SetLoss.
func (f *FileStatus) Loss() error {
	if loss := f.halted.Load(); loss != nil {
		return *loss
	}
	if loss := f.lost.Load(); loss != nil {
		return *loss
	}
	return nil
}

// Halted reports whether [Replica.Halt] was called.
func (f *FileStatus) Halted() bool { return f.halted.Load() != nil }

// Halt stops Raft permanently, without waiting. It takes the place of an exit on a node that has
// lost files: to its peers the node has crashed, but its last view can still be backed up.
func (r *Replica) Halt(loss error) {
	if r.files.halted.CompareAndSwap(nil, &loss) {
		r.machine.abandoned.Store(true)
		r.gate.close()
		r.raft.Shutdown()
		r.transport.RejectRPCs()
	}
}

// haltingStore never reports a failed write of the term once the replica has halted, because Raft
// would panic. It ends Raft's goroutine instead.
type haltingStore struct {
	raft.StableStore
	files *FileStatus
}

// SetUint64 implements raft.StableStore.
func (s haltingStore) SetUint64(key []byte, v uint64) error {
	err := s.StableStore.SetUint64(key, v)
	if err != nil && s.files.Halted() {
		runtime.Goexit()
	}
	return err
}

// haltingLog is like haltingStore, for a failed read of the log. Only Raft may use it.
type haltingLog struct {
	raft.LogStore
	files *FileStatus
}

// GetLog implements raft.LogStore.
func (l haltingLog) GetLog(index uint64, out *raft.Log) error {
	err := l.LogStore.GetLog(index, out)
	if err != nil && l.files.Halted() {
		runtime.Goexit()
	}
	return err
}
