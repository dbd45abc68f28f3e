package identitymodel

import (
	"math/bits"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The node model has up to three founders (initial members) and one member that joins later. Only
// Raft's guarantees are modeled: the log is one sequence, each node has a prefix of it, and an
// entry is committed once a quorum of the leader's configuration has it. Any node may be
// unreachable at any step. An acknowledged write is lost if a node that lacks the write can win an
// election.

const (
	size     = 4
	joiner   = 3
	maxWipes = 2
)

// The log entries, in order. Every entry counts as an acknowledged write.
const (
	firstWrite = iota + 1
	recordJoiner
	recordFounders
	promoteJoiner
	removeFounder // removes the last founder, if there are several
	lastWrite
)

type pins [size]uint8 // data directory IDs; 0 means unknown

type disk struct {
	directory              uint8
	started                bool // The node runs Raft, because it has contacted the founders or was started with --join.
	founders               pins
	log, applied, snapshot uint8
}

type cluster struct {
	disks   [size]disk
	records pins
	log     uint8
	wipes   uint8
}

type nodeRules struct {
	founders                                     int
	pinsFromState, noMeeting, foundersUnrecorded bool
}

func (r nodeRules) start() (c cluster) {
	for i := range r.founders {
		c.disks[i] = disk{directory: 1, started: r.noMeeting}
	}
	c.disks[joiner] = disk{directory: 1, started: true}
	return c
}

func (r nodeRules) voters(log uint8) (set uint) {
	set = 1<<r.founders - 1
	if log >= promoteJoiner {
		set |= 1 << joiner
	}
	if log >= removeFounder && r.founders > 1 {
		set &^= 1 << (r.founders - 1)
	}
	return set
}

func (r nodeRules) pin(c cluster, at, of int) uint8 {
	d, recordedAt := c.disks[at], uint8(recordFounders)
	known := d.log
	if r.pinsFromState {
		known = d.applied
	}
	if of == joiner {
		recordedAt = recordJoiner
	}
	if d.founders[of] == 0 && known >= recordedAt {
		return c.records[of]
	}
	return d.founders[of]
}

func (r nodeRules) connected(c cluster, a, b int) bool {
	accepts := func(at, of int) bool {
		pin := r.pin(c, at, of)
		return c.disks[at].started && (pin == 0 || pin == c.disks[of].directory)
	}
	return a == b || accepts(a, b) && accepts(b, a)
}

// supporters returns the nodes that would vote for a candidate or accept its log entries.
func (r nodeRules) supporters(c cluster, candidate int) (set uint) {
	for i, d := range c.disks {
		if r.connected(c, candidate, i) && d.log <= c.disks[candidate].log {
			set |= 1 << i
		}
	}
	return set
}

func isQuorum(set, voters uint) bool { return 2*bits.OnesCount(set&voters) > bits.OnesCount(voters) }

func (r nodeRules) canLead(c cluster, i int) bool {
	d, voters := c.disks[i], r.voters(c.disks[i].log)
	configured := d.log > 0 || d.founders != pins{} || r.noMeeting
	return d.started && configured && voters&(1<<i) != 0 && isQuorum(r.supporters(c, i), voters)
}

func (r nodeRules) violation(c cluster) string {
	for i, d := range c.disks {
		if d.log < c.log && r.canLead(c, i) {
			return "a node that lacks an acknowledged write can lead"
		}
	}
	return ""
}

func (r nodeRules) next(c cluster, visit func(step, cluster)) {
	for i, d := range c.disks {
		if d.directory == 0 {
			continue
		}
		change := func(action string, f func(*cluster, *disk)) {
			next := c
			f(&next, &next.disks[i])
			visit(step{action, i}, next)
		}
		if r.pinsFromState { // A restart changes nothing relevant unless the pinsFromState rule is enabled.
			change("snapshot", func(_ *cluster, d *disk) { d.snapshot = d.applied })
			change("restart", func(_ *cluster, d *disk) { d.applied = d.snapshot })
		}
		if r.mayWipe(c, i) {
			change("wipe and join", func(c *cluster, d *disk) { *d = disk{directory: d.directory + 1, started: true}; c.wipes++ })
		}
		if r.mayWipe(c, i) && i != joiner && r.founders > 1 {
			change("wipe and restore", func(c *cluster, d *disk) { *d = disk{directory: d.directory + 1, started: r.noMeeting}; c.wipes++ })
		}
		if founders, ok := r.meet(c, i); ok {
			change("meet", func(_ *cluster, d *disk) { d.founders, d.started = founders, true })
		}
		if d.log == c.log && r.canLead(c, i) {
			r.lead(c, i, visit)
		}
	}
}

// mayWipe reports whether node i's disk may be wiped. The disk of the only remaining founder that
// has started is never wiped. Without that disk, the founders could be restored or bootstrapped
// again, which deliberately creates a new cluster.
func (r nodeRules) mayWipe(c cluster, i int) bool {
	for j, d := range c.disks[:r.founders] {
		if c.log == 0 || j != i && (d.founders != pins{} || r.noMeeting) {
			return c.wipes < maxWipes
		}
	}
	return false
}

func (r nodeRules) meet(c cluster, i int) (all pins, ok bool) {
	if c.disks[i].started {
		return all, false
	}
	ok = i == 0
	for j, other := range c.disks[:r.founders] {
		if other.founders[i] == c.disks[i].directory {
			return other.founders, true
		}
		all[j], ok = other.directory, ok && !other.started
	}
	return all, ok
}

// lead generates the steps that a leader can take: sending one entry to a follower, or committing
// the next entry on any quorum.
func (r nodeRules) lead(c cluster, leader int, visit func(step, cluster)) {
	for i, d := range c.disks {
		if d.log < c.log && r.connected(c, leader, i) {
			next := c
			next.disks[i].log, next.disks[i].applied = d.log+1, d.log+1
			visit(step{"replicate to", i}, next)
		}
	}
	if c.log++; c.log > lastWrite {
		return
	}
	if c.log == recordJoiner {
		c.records[joiner] = c.disks[joiner].directory
	} else if c.log == recordFounders && !r.foundersUnrecorded {
		copy(c.records[:joiner], c.disks[leader].founders[:])
	}
	reachable := r.supporters(c, leader)
	for set := reachable; set > 0; set = (set - 1) & reachable {
		if set&(1<<leader) == 0 || !isQuorum(set, r.voters(c.log)) {
			continue
		}
		next := c
		for i := range next.disks {
			if set&(1<<i) != 0 {
				next.disks[i].log, next.disks[i].applied = c.log, c.log
			}
		}
		visit(step{"commit at", leader}, next)
	}
}

func TestNoAcknowledgedWriteIsLost(t *testing.T) {
	for name, founders := range map[string]int{"bootstrapped or restored": 3, "recovered": 1} {
		r, complete := nodeRules{founders: founders}, false
		states, trace := explore(r.start(), r.next, func(c cluster) string {
			complete = complete || c.log == lastWrite
			return r.violation(c)
		})
		require.Empty(t, trace, name)
		require.True(t, complete, "%s: the rules allow progress", name)
		t.Logf("%s: %d states", name, states)
	}
}

func TestDisablingAnyNodeRuleViolatesSafety(t *testing.T) {
	slow.Test(t)
	for _, r := range []nodeRules{
		{founders: 3, pinsFromState: true}, {founders: 3, noMeeting: true}, {founders: 3, foundersUnrecorded: true},
	} {
		states, trace := explore(r.start(), r.next, r.violation)
		require.NotEmpty(t, trace, "%+v", r)
		t.Logf("%+v, %d states: %s", r, states, trace)
	}
}
