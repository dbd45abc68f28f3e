package sim

import (
	"fmt"
	"slices"
	"time"
)

// violation records a failure that the recorded operations do not show. Any goroutine may call it.
func (w *world) violation(format string, args ...any) {
	w.t.Errorf(format, args...)
	w.violationsMu.Lock()
	defer w.violationsMu.Unlock()
	w.violations = append(w.violations, fmt.Sprintf(format, args...))
}

func (w *world) violationsSoFar() []string {
	w.violationsMu.Lock()
	defer w.violationsMu.Unlock()
	return slices.Clone(w.violations)
}

// watchSnapshotIndexes reports a node on which Raft returns to an older snapshot. The node itself
// notices that only if a peer connects before its next append.
func (w *world) watchSnapshotIndexes() {
	previous := map[*process]uint64{}
	for range time.Tick(100 * time.Millisecond) {
		for _, m := range w.members() {
			if p := m.process.Load(); p != nil {
				index := p.node.Service().Stats().SnapshotIndex
				if index < previous[p] {
					w.violation("the snapshot index of %s fell from %d to %d", m.id, previous[p], index)
				}
				previous[p] = index
			}
		}
	}
}

// checkMembership compares the nodes' memberships, which their digests do not cover. Call it when all
// nodes are at one index, and no change is in progress.
func (w *world) checkMembership() {
	describe := func(m *member) (all []string) {
		for _, each := range m.status().GetMembers() {
			all = append(all, fmt.Sprint(each.GetId(), " voter=", each.GetVoter()))
		}
		return all
	}
	first := w.members()[0]
	for _, m := range w.others(first) {
		if !slices.Equal(describe(m), describe(first)) {
			w.violation("%s has the members %q, but %s has %q", m.id, describe(m), first.id, describe(first))
		}
	}
}
