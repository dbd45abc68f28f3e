package check

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// listing is a complete listing that a watcher received.
type listing struct {
	op       *history.Operation
	revision uint64
	keys     []history.KeyEvent
}

// checkListings compares each listing with the state at its revision.
func (c *watchCheck) checkListings() {
	slices.SortStableFunc(c.listings, func(a, b listing) int { return cmp.Compare(a.revision, b.revision) })
	slices.SortFunc(c.ranges, func(a, b revisionRange) int { return cmp.Compare(a.after, b.after) })
	state, revision := keyState{}, uint64(0)
	listedAt := map[string]uint64{}
	for _, l := range c.listings {
		for _, e := range c.log.between(revision, l.revision) {
			state.apply(e)
		}
		revision = l.revision
		for _, e := range l.keys {
			listedAt[e.Key] = revision
		}
		var want []history.KeyEvent
		for _, key := range state.between(l.op.Watch.Start, l.op.Watch.End) {
			if c.log.removalUnseen(key) && !slices.Contains(l.keys, state[key]) {
				c.checkUnseenRemoval(key, max(listedAt[key], state[key].Revision), l)
				delete(state, key)
			} else {
				want = append(want, state[key])
			}
		}
		if !slices.Equal(want, l.keys) {
			c.add(WrongListing, "", []uint64{l.op.ID}, "%s: the listing at revision %d has %+v instead of %+v",
				l.op.Process, revision, l.keys, want)
		}
	}
}

// checkUnseenRemoval handles a transient key that existed at the given revision but is missing from
// listing l, although no watcher saw its removal. This is valid only if the key was unwatched at
// some revision between the given revision and the listing.
func (c *watchCheck) checkUnseenRemoval(key string, existed uint64, l listing) {
	for _, s := range c.ranges {
		if s.after <= existed && s.op.Watch.Contains(key) {
			existed = max(existed, s.upTo)
		}
	}
	if existed >= l.revision {
		c.add(EventLost, key, []uint64{l.op.ID}, "the listing at revision %d lacks the key, but watchers saw no removal up to revision %d",
			l.revision, existed)
	}
}
