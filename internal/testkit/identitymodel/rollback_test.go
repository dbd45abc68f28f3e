package identitymodel

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The rollback model has three voters that stop and start at any time. One node's disk is reverted
// once to an earlier state. Peers remember acknowledgments only while they run, so a rollback may
// go undetected, and nothing is promised in that case. The model checks that once a rollback has
// been detected, no later restart lets the node help to elect a leader that lacks an acknowledged
// write.

const writes = 2

type voter struct {
	up        bool
	log       uint8    // persisted on disk
	verdict   bool     // persisted on disk
	retrying  bool     // the Raft port is closed, and the verdict is not stored yet
	confirmed [3]uint8 // what each node is known to have acknowledged
}

type trio struct {
	voters               [3]voter
	log                  uint8
	rolledBack, detected bool
}

type verdictRules struct{ forgetVerdict, exitUnstored bool }

func (v voter) serves() bool { return v.up && !v.retrying }

// agrees reports whether two nodes complete a handshake.
func (s trio) agrees(a, b int) bool {
	x, y := s.voters[a], s.voters[b]
	return a != b && x.serves() && y.serves() && x.confirmed[b] <= y.log && y.confirmed[a] <= x.log
}

func (r verdictRules) next(s trio, visit func(step, trio)) {
	for i, v := range s.voters {
		when := func(enabled bool, action string, f func(*trio, *voter)) {
			if next := s; enabled {
				f(&next, &next.voters[i])
				visit(step{action, i}, next)
			}
		}
		// A node that is killed before its verdict is stored counts as undetected.
		when(v.up, "stop", func(s *trio, v *voter) {
			s.detected = s.detected && !v.retrying
			*v = voter{log: v.log}
		})
		when(!v.up && !v.verdict, "start", func(_ *trio, v *voter) { v.up = true })
		when(v.retrying, "store the verdict of", r.exit)
		for older := range v.log {
			when(!v.up && !s.rolledBack, "roll back", func(s *trio, v *voter) { v.log, s.rolledBack = older, true })
		}
		for j, peer := range s.voters {
			accused := v.serves() && peer.serves() && peer.confirmed[i] > v.log
			when(accused, "detect the rollback of", r.exit)
			when(accused, "fail to store the verdict of", r.failToStore)
			leads := s.agrees(i, j) && v.log == s.log
			when(leads, "replicate from", func(s *trio, _ *voter) { s.replicate(i, j) })
			when(leads && s.log < writes, "commit at", func(s *trio, v *voter) { s.log++; v.log++; s.replicate(i, j) })
		}
	}
}

func (r verdictRules) exit(s *trio, v *voter) {
	*v, s.detected = voter{log: v.log, verdict: !r.forgetVerdict}, true
}

func (r verdictRules) failToStore(s *trio, v *voter) {
	if v.retrying, s.detected = true, true; r.exitUnstored {
		*v = voter{log: v.log}
	}
}

func (s *trio) replicate(leader, follower int) {
	s.voters[follower].log = s.log
	s.voters[leader].confirmed[follower], s.voters[follower].confirmed[leader] = s.log, s.log
}

func (s trio) violation() string {
	for i, candidate := range s.voters {
		for j, other := range s.voters {
			if s.detected && s.agrees(i, j) && other.log <= candidate.log && candidate.log < s.log {
				return "a detected rollback loses an acknowledged write"
			}
		}
		if candidate.verdict && !s.rolledBack {
			return "a healthy node is excluded"
		}
	}
	return ""
}

func TestDetectedRollbackNeverLosesAWrite(t *testing.T) {
	excluded := false
	states, trace := explore(trio{}, verdictRules{}.next, func(s trio) string {
		excluded = excluded || s.voters[2].verdict && s.log == writes
		return s.violation()
	})
	require.Empty(t, trace)
	require.True(t, excluded, "the model must reach a state in which a node is excluded")
	t.Logf("%d states", states)
}

func TestDisablingAnyVerdictRuleViolatesSafety(t *testing.T) {
	for _, r := range []verdictRules{{forgetVerdict: true}, {exitUnstored: true}} {
		_, trace := explore(trio{}, r.next, trio.violation)
		require.Contains(t, trace, "loses an acknowledged write")
		t.Logf("%+v: %s", r, trace)
	}
}
