package replica

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

// Snapshot implements raft.FSM. It only takes an O(1) copy of the state; Persist runs concurrently
// with later entries.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	m.busy.Store(true)
	defer m.busy.Store(false)
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	if m.failed.Load() {
		return nil, errNotStored
	}
	return &pendingSnapshot{machine: m, state: m.state.Copy(), replayCost: m.replay.cost(), restores: m.restores.Load()}, nil
}

// Restore implements raft.FSM. It replaces the whole state with the snapshot.
func (m *machine) Restore(r io.ReadCloser) error {
	began := time.Now()
	var size byteCount
	loaded := progress.NewCounter(func(n uint64) { m.log.Info("loading the snapshot", "MiB", n>>20) })
	s, err := fsm.ReadLocalSnapshot(io.TeeReader(r, io.MultiWriter(&size, loaded)))
	if err := errors.Join(err, r.Close()); err != nil {
		// Stop the node. Raft would only log this error, although it has already stored the
		// unreadable snapshot as the node's newest snapshot.
		m.fatal(snapshotReadFailure(err))
		return fmt.Errorf("restore: %w", err)
	}
	if err := m.prepareLevel(s.Level()); err != nil {
		m.fatal(err)
		return err
	}
	faultpoint.Hit(faultpoint.BeforeRestore)
	defer faultpoint.Hit(faultpoint.AfterRestore)
	view, err := m.replaceState(s)
	if err != nil {
		return err
	}
	m.replay.saved(snapshotOf(view, size), m.replay.cost(), time.Since(began))
	m.log.Info("snapshot restored", "index", view.Index(), "term", view.Term(),
		"keys", view.Keys(), "clients", view.Registry().Clients())
	return nil
}

// replaceState publishes a state from a snapshot, and returns its view.
func (m *machine) replaceState(s *fsm.State) (*fsm.State, error) {
	m.snapshotOrder <- struct{}{}
	defer func() { <-m.snapshotOrder }()
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	if m.failed.Load() {
		return nil, errNotStored
	}
	if a := m.archiver; a != nil {
		s.UseArchive(a.store)
		_, a.inherited = s.Inbox().Unarchived()
	}
	m.state = s
	m.digests.clear()
	m.restores.Add(1)
	m.publish()
	if m.archiver != nil {
		m.archiver.restored(m.View())
	}
	return m.View(), nil
}
