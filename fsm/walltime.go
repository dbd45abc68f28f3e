package fsm

import (
	"slices"
	"sort"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// Inbox records hold cluster times, and cluster time pauses during an outage, so their ages do not
// show when something happened. The state therefore records each change of the offset between
// cluster time and wall time. That dates every record, also in the archive, without enlarging it.
const (
	// anchorTolerance is how far the offset may change without a new anchor, in milliseconds. It is
	// the precision of [State.WallAt].
	anchorTolerance = second
	// maxAnchors bounds the table. Beyond it, the oldest records lose their wall times.
	maxAnchors = 4096
)

// anchor pairs a cluster time with a wall time. It applies until the next anchor's cluster time.
// The wall time is 0 if it proved to be wrong.
type anchor struct{ time, wall uint64 }

func (a anchor) offset() int64 { return int64(a.wall - a.time) }

// anchors is an immutable table of anchors, oldest first.
type anchors struct {
	list []anchor // at most maxAnchors, in strictly increasing order of cluster time
	// inboxDigest is the inbox's digest when the last anchor was added. While the digest is the
	// same, no record refers to that anchor.
	inboxDigest uint64
	sum         uint64 // the table's contribution to the state's digest
}

func newAnchors(list []anchor, inboxDigest uint64) anchors {
	t := anchors{list: list, inboxDigest: inboxDigest}
	t.sum = cow.Hash(kindAnchors, t.Append(nil))
	return t
}

// Append appends the canonical encoding of the table.
func (t anchors) Append(b []byte) []byte {
	return canon.AppendList(canon.AppendUint(b, t.inboxDigest), t.list, func(a *anchor, b []byte) []byte {
		return canon.AppendUint(canon.AppendUint(b, a.time), a.wall)
	})
}

func (s *State) loadAnchors(b []byte) error {
	r := canon.NewReader(b)
	inboxDigest := r.Uint()
	var earliest uint64 // the lowest cluster time that the next anchor may have
	list := canon.ReadList(r, maxAnchors, func(r *canon.Reader) anchor {
		a := anchor{time: r.Uint(), wall: r.Uint()}
		inOrder := earliest <= a.time && a.time <= s.time
		if !inOrder || a.wall > inbox.MaxTime {
			r.Fail(canon.ErrNotCanonical)
		}
		earliest = a.time + 1
		return a
	})
	if len(list) == 0 || len(s.anchors.list) > 0 {
		r.Fail(canon.ErrNotCanonical)
	}
	s.anchors = newAnchors(list, inboxDigest)
	return r.Done()
}

// WallAt converts a cluster time from an inbox record or a dead letter to Unix milliseconds. The
// result is within a second of the leader's clock at that time. It is 0 if the time is unknown: it
// precedes feature level 4 or the oldest anchor, or [ResetClockMark] found that the clock was
// wrong.
//
// Results follow the order of cluster time only as far as the leaders' clocks did.
func (s *State) WallAt(time uint64) uint64 {
	list := s.anchors.list
	i := sort.Search(len(list), func(i int) bool { return list[i].time > time }) - 1
	if i < 0 || list[i].wall == 0 {
		return 0
	}
	return list[i].wall + time - list[i].time
}

// trackWallTime adds an anchor if the last one does not predict the wall time of the entry being
// applied. The argument is the cluster time of the previous entry.
func (s *State) trackWallTime(previous uint64) {
	tracked := s.Level() >= wallTimeLevel && s.entryWall != 0
	if !tracked || s.anchors.predicts(anchor{s.time, s.entryWall}) {
		return
	}
	// A new leader resumes at the cluster time of the last entry. Records from before and after the
	// outage need different times to get different anchors.
	s.time = max(s.time, previous+1)
	list := s.anchors.list
	inboxDigest := s.inbox.Digest()
	lastIsUnused := len(list) > 0 && inboxDigest == s.anchors.inboxDigest
	switch {
	case lastIsUnused:
		// An idle cluster's time pauses between any two writes. Those anchors must not displace
		// the ones that records refer to.
		list = list[:len(list)-1]
	case len(list) == maxAnchors:
		list = list[1:]
	}
	// Copies of the state share the list, so the append must reallocate.
	list = append(slices.Clip(list), anchor{s.time, s.entryWall})
	s.anchors = newAnchors(list, inboxDigest)
}

func (t anchors) predicts(now anchor) bool {
	if len(t.list) == 0 {
		return false
	}
	last := t.list[len(t.list)-1]
	change := now.offset() - last.offset()
	return last.wall != 0 && -anchorTolerance <= change && change <= anchorTolerance
}

// invalidateWallTimesAhead invalidates the anchors of clocks that were ahead of the confirmed wall
// time. Cluster time never runs faster than real time, so no correct anchor has a larger offset
// than the present.
func (s *State) invalidateWallTimesAhead(confirmed, maxSkew uint64) {
	if len(s.anchors.list) == 0 {
		return
	}
	list := slices.Clone(s.anchors.list)
	maxOffset := anchor{s.time, confirmed + maxSkew}.offset()
	for i := range list {
		if list[i].offset() > maxOffset {
			list[i].wall = 0
		}
	}
	s.anchors = newAnchors(list, s.anchors.inboxDigest)
}
