package identitymodel

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The cluster model has three machines. On each machine, the operator may stop and start the node,
// restore it with the full member list, or recover it. Both a restore and a recovery create a
// successor cluster. A node of the old cluster may contact the successor at any step, or may never
// contact it. That node can reach the other running nodes of the old cluster.

type machine struct {
	up, successor bool
	contested     bool // persisted on disk
	superseded    bool // persisted on disk
	yielded       bool // whether the node has yielded to the successor; recorded for the safety checks
}

type site struct {
	machines                [3]machine
	recovered               bool // the successor has one member instead of three
	met, committed          bool // progress of the successor cluster
	yieldedDespiteAnAlarm   bool
	oldServesAfterAMajority bool
}

type clusterRules struct{ yieldEarly, forgetSuperseded, ignoreContest bool }

func (s site) count(match func(machine) bool) (n int) {
	for _, m := range s.machines {
		if match(m) {
			n++
		}
	}
	return n
}

func (s site) running(successor bool) int {
	return s.count(func(m machine) bool { return m.up && m.successor == successor })
}

func (r clusterRules) next(s site, visit func(step, site)) {
	for i, m := range s.machines {
		when := func(enabled bool, action string, f func(*site, *machine)) {
			if next := s; enabled {
				f(&next, &next.machines[i])
				visit(step{action, i}, next)
			}
		}
		first := s.count(func(m machine) bool { return m.successor }) == 0
		old, fresh := m.up && !m.successor, m.up && m.successor
		when(m.up, "stop", func(_ *site, m *machine) { m.up = false })
		when(!m.up && !m.superseded, "start", func(_ *site, m *machine) { m.up = true })
		when(!m.up && !s.recovered && !s.met, "restore", func(_ *site, m *machine) { *m = machine{successor: true} })
		when(!m.up && first, "recover", func(s *site, m *machine) { *m, s.recovered = machine{successor: true}, true })
		when(fresh && s.running(true) == 3, "meet at", func(s *site, _ *machine) { s.met = true })
		when(fresh && (s.recovered || s.met && s.running(true) >= 2), "commit at", func(s *site, _ *machine) { s.committed = true })
		when(old && s.running(false) >= 2, "old commit at", func(s *site, _ *machine) {
			s.oldServesAfterAMajority = s.count(func(m machine) bool { return m.yielded || m.successor }) >= 2
		})
		when(old && s.running(true) > 0 && (s.committed || r.yieldEarly), "successor seen by", r.contact)
	}
}

func (r clusterRules) contact(s *site, m *machine) {
	alarm := s.count(func(m machine) bool { return m.up && m.contested }) > 0
	if s.running(false) >= 2 || alarm && !r.ignoreContest {
		m.contested = true
		return
	}
	*m = machine{superseded: !r.forgetSuperseded, yielded: true}
	s.yieldedDespiteAnAlarm = alarm
}

func (s site) violation() string {
	switch {
	case !s.committed && s.count(func(m machine) bool { return m.yielded }) > 0:
		return "a node yielded to a cluster that never worked"
	case s.oldServesAfterAMajority:
		return "the old cluster serves after a majority has left it"
	case s.yieldedDespiteAnAlarm:
		return "a restart chose between two live clusters"
	}
	return ""
}

func TestClusterReplacementIsSafe(t *testing.T) {
	yielded := false
	states, trace := explore(site{}, clusterRules{}.next, func(s site) string {
		yielded = yielded || s.count(func(m machine) bool { return m.superseded }) == 2
		return s.violation()
	})
	require.Empty(t, trace)
	require.True(t, yielded, "the model must reach a state in which old nodes yield")
	t.Logf("%d states", states)
}

func TestDisablingAnyClusterRuleViolatesSafety(t *testing.T) {
	for r, want := range map[clusterRules]string{
		{yieldEarly: true}: "never worked", {forgetSuperseded: true}: "old cluster serves", {ignoreContest: true}: "a restart chose",
	} {
		_, trace := explore(site{}, r.next, site.violation)
		require.Contains(t, trace, want)
		t.Logf("%+v: %s", r, trace)
	}
}
