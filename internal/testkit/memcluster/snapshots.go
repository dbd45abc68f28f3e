package memcluster

import (
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// NewSnapshots returns an in-memory store that holds the newest complete snapshot. Raft's own
// in-memory store lists a snapshot while it is being written, which is a data race and unlike a
// disk.
func NewSnapshots() raft.SnapshotStore {
	s := &snapshots{}
	s.newest.Store(raft.NewInmemSnapshotStore())
	return s
}

type snapshots struct {
	newest atomic.Pointer[raft.InmemSnapshotStore]
}

// List implements raft.SnapshotStore.
func (s *snapshots) List() ([]*raft.SnapshotMeta, error) { return s.newest.Load().List() }

// Open implements raft.SnapshotStore.
func (s *snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return s.newest.Load().Open(id)
}

// Create implements raft.SnapshotStore.
func (s *snapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, transport raft.Transport) (raft.SnapshotSink, error) {
	next := raft.NewInmemSnapshotStore()
	sink, err := next.Create(version, index, term, configuration, configurationIndex, transport)
	return &snapshotSink{SnapshotSink: sink, publish: func() { s.newest.Store(next) }}, err
}

type snapshotSink struct {
	raft.SnapshotSink
	publish func()
	ended   atomic.Bool
}

// Close implements raft.SnapshotSink.
func (s *snapshotSink) Close() error {
	if !s.ended.Swap(true) {
		s.publish()
	}
	return nil
}

// Cancel implements raft.SnapshotSink.
func (s *snapshotSink) Cancel() error {
	s.ended.Store(true)
	return nil
}
