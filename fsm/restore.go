package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/internal/canon"
)

// Restore makes a state the first one of another cluster. Keys, messages and settings stay as they are, and cluster time goes on from
// where it stood. The nodes are forgotten, and the clients have ended: of what they asked, only what the state knows to have taken effect is certain.
// Under the same name the new cluster takes the place of the old one; under another it is a copy, which nobody may follow.
// The counters jump with the next entry; see JumpPending.
func (s *State) Restore(clusterName string, id Incarnation) {
	if clusterName == s.clusterName {
		s.replaced = append(slices.Clip(s.replaced), Replaced{s.incarnation, s.index, s.term})
	} else {
		s.replaced = nil
	}
	s.clusterName, s.incarnation, s.entryWall = clusterName, id, s.wall
	s.nodes = New().nodes
	s.rise(jumpLevel)
	s.clients.Restore(s.time, s.clients.LastID())
	s.jumpPending = s.born
}

// Replaced is a cluster whose place another one took.
type Replaced struct {
	Cluster Incarnation
	// Index and Term are those of the last entry that was taken over. All that the cluster decided later is lost.
	Index, Term uint64
}

// Replaces tells whether this cluster took the place of another one, directly or by way of others, and how much it has of that.
func (s *State) Replaces(id Incarnation) (Replaced, bool) {
	i := slices.IndexFunc(s.replaced, func(r Replaced) bool { return r.Cluster == id })
	if i < 0 {
		return Replaced{}, false
	}
	return s.replaced[i], true
}

// Replaced returns the clusters whose place this one took, oldest first.
func (s *State) Replaced() []Replaced { return s.replaced }

// appendReplaced appends nothing when there are none: a cluster that was never restored has the bytes that the first release gives it.
func appendReplaced(b []byte, list []Replaced) []byte {
	return canon.AppendLater(b, list, func(x *Replaced, b []byte) []byte {
		return canon.AppendUint(canon.AppendUint(append(b, x.Cluster[:]...), x.Index), x.Term)
	})
}

func decodeReplaced(r *canon.Reader) []Replaced {
	return canon.ReadLater(r, func(r *canon.Reader) (x Replaced) {
		copy(x.Cluster[:], r.Fixed(len(x.Cluster)))
		x.Index, x.Term = r.Uint(), r.Uint()
		return x
	})
}
