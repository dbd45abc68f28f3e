package replica

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// View returns the immutable state after the last applied batch.
func (m *machine) View() *fsm.State { return m.view.Load() }

// SinceLastEntry returns how long ago this node applied its newest entry, on the monotonic clock.
// At least that much time has passed since the cluster time of any view that the caller already
// has.
func (r *Replica) SinceLastEntry() time.Duration { return time.Since(*r.machine.advancedAt.Load()) }

// publish makes a copy of the state the new view. The caller must hold stateMu.
func (m *machine) publish() {
	view := m.state.Copy()
	current := m.View()
	hasAdvanced := current == nil || current.Index() != view.Index()
	if hasAdvanced {
		m.advancedAt.Store(new(time.Now()))
	}
	if m.viewObserver != nil {
		m.viewObserver.beforePublish(view)
	}
	previous := m.view.Swap(view)
	m.notifyWatchers(previous, view)
	m.wakeWaiters()
	if m.archiver != nil {
		m.archiver.observe(view)
	}
}

// wakeWaiters makes the callers of nextPublish check their conditions again.
func (m *machine) wakeWaiters() {
	m.changedMu.Lock()
	defer m.changedMu.Unlock()
	close(m.changed)
	m.changed = make(chan struct{})
}

// notifyWatchers sends the pending key changes to watchers. It runs after the view is published, so
// that events are never checked against permissions from an older state.
func (m *machine) notifyWatchers(old, view *fsm.State) {
	mutations := m.mutations
	m.mutations, m.mutationBytes = nil, 0
	if m.watches == nil {
		return
	}
	if old.Revision() != view.Revision() {
		m.watches.Publish(mutations, view.Revision())
	}
	if old.Access() != view.Access() {
		m.watches.WakeAll()
	}
}

// nextPublish returns a channel that is closed when the next view is published.
func (m *machine) nextPublish() <-chan struct{} {
	m.changedMu.Lock()
	defer m.changedMu.Unlock()
	return m.changed
}

// WaitApplied waits for a view that includes the entry at index, and returns that view. The entry
// must be a command.
func (m *machine) WaitApplied(ctx context.Context, index uint64) (*fsm.State, error) {
	for {
		next := m.nextPublish()
		if v := m.View(); v.Index() >= index {
			return v, nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}
