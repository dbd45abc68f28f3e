package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Restore turns s into the initial state of a new cluster. Keys, messages and settings are kept,
// and cluster time resumes. Node records are dropped and all clients expire; the outcome of any
// request that s has not recorded is unknown. Ephemeral keys are deleted, and no lock is granted
// until all locks of the old cluster are certain to have expired.
//
// If clusterName is unchanged, the new cluster replaces the old one. If the name differs, the new
// cluster is a clone, and the old cluster's nodes and clients must not switch to it. See also
// [State.JumpPending].
func (s *State) Restore(clusterName string, id ID) {
	if clusterName == s.clusterName {
		s.predecessors = append(slices.Clip(s.predecessors), Predecessor{s.clusterID, s.index, s.term})
	} else {
		s.predecessors = nil
	}
	s.clusterName = clusterName
	s.clusterID = id
	s.entryWall = s.wall // raiseLevel records this time, and no entry supplies one here.
	s.nodes = New().nodes
	s.raiseLevel(jumpLevel)
	s.clients.Restore(s.time, s.clients.LastID())
	s.keys.removeAllOwned(s.time)
	s.locksFrom = s.time + MaxLockTTL
	s.jumpPending = s.initialized
}

// PauseConsumers pauses all consumers, including those that s has never seen, so that workers
// cannot repeat side effects whose records were lost in the restore. Call it only after
// [State.Restore], which raises the feature level. It must be called on every member, because
// pausing changes the state's digest.
func (s *State) PauseConsumers() { s.inbox.SetAllPaused(true) }

// Predecessor describes a predecessor: a cluster that was replaced by a restore or recovery.
type Predecessor struct {
	Cluster ID
	// Index and Term identify the last entry inherited from the predecessor. The predecessor's
	// later entries are lost.
	Index, Term uint64
}

// Replaces returns the direct or indirect predecessor with the given ID, if there is one.
func (s *State) Replaces(id ID) (Predecessor, bool) {
	i := slices.IndexFunc(s.predecessors, func(r Predecessor) bool { return r.Cluster == id })
	if i < 0 {
		return Predecessor{}, false
	}
	return s.predecessors[i], true
}

// Predecessors returns the cluster's predecessors, oldest first.
func (s *State) Predecessors() []Predecessor { return s.predecessors }

// appendPredecessors appends the list of predecessors. It appends nothing for an empty list, so a
// cluster that was never restored keeps the encoding of the first release.
func appendPredecessors(b []byte, list []Predecessor) []byte {
	return canon.AppendLater(b, list, func(x *Predecessor, b []byte) []byte {
		b = append(b, x.Cluster[:]...)
		b = canon.AppendUint(b, x.Index)
		return canon.AppendUint(b, x.Term)
	})
}

func decodePredecessors(r *canon.Reader) []Predecessor {
	return canon.ReadLater(r, func(r *canon.Reader) (x Predecessor) {
		copy(x.Cluster[:], r.Fixed(len(x.Cluster)))
		x.Index, x.Term = r.Uint(), r.Uint()
		return x
	})
}

// Established reports whether the cluster has applied at least one entry that it did not inherit. A
// predecessor's nodes and clients accept a restored or recovered cluster as the replacement only
// after that cluster is established.
func (s *State) Established() bool {
	n := len(s.predecessors)
	return s.initialized && (n == 0 || s.index > s.predecessors[n-1].Index)
}
