package check

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// lockedOutSurveys is the number of surveys, at most one per second, that must find a quorum
	// while an administrator's commands fail. It allows for several elections in a row.
	lockedOutSurveys = 25
	// starvedSeconds is the number of seconds in which others must be served while the quiet tenant
	// is not.
	starvedSeconds = 12
	// excuseGrace is how long an action still excuses failures after it was undone. A node measures
	// its disk every 5 s.
	excuseGrace = int64(6 * time.Second)
	minProbes   = 10
)

// Administration checks that an administrator's commands work whenever a quorum of the nodes is up.
func Administration(ops []history.Operation, events []history.Event) history.CheckerReport {
	f := &findings{checker: "administration"}
	all, succeeded := streaks(ofKind(ops, history.Administer))
	longest := 0
	for _, s := range all {
		up := countQuorums(surveys(events, s.from, s.to))
		if longest = max(longest, up); up >= lockedOutSurveys {
			f.add(AdministratorLockedOut, "", []uint64{s.first},
				"commands failed from %v to %v with %v, while %d surveys found a quorum",
				runTime(s.from), runTime(s.to), s.codes, up)
		}
	}
	f.needAtLeast("successful series of commands", succeeded, minProbes)
	f.needAtLeast("surveys that found a quorum", countQuorums(surveys(events, 0, forever)), lockedOutSurveys)
	return f.verdict("%d series of commands succeeded; they failed for at most %d s with a quorum", succeeded, longest)
}

// countQuorums counts the surveys in which a majority of the nodes responded.
func countQuorums(surveys [][]history.Health) (n int) {
	for _, nodes := range surveys {
		up := 0
		for _, h := range nodes {
			up += boolToInt(h.Responds)
		}
		n += boolToInt(2*up > len(nodes))
	}
	return n
}

// QuietTenant checks that a tenant with little traffic makes progress whenever others do. The
// excused argument names the faults that are meant to stop that tenant, such as a lowered quota.
func QuietTenant(ops []history.Operation, events []history.Event, excused []string) history.CheckerReport {
	f := &findings{checker: "quiet tenant"}
	all, succeeded := streaks(ofKind(ops, history.Probe))
	excuses := excusedPeriods(events, excused)
	longest := 0
	for _, s := range all {
		served := slices.DeleteFunc(servedSeconds(ops, s.from, s.to), func(at int64) bool {
			return slices.ContainsFunc(excuses, func(w Window) bool { return at >= w.From && at <= w.To })
		})
		if longest = max(longest, len(served)); len(served) >= starvedSeconds {
			f.add(Starved, s.process, []uint64{s.first}, "writes failed from %v to %v with %v, while others were served for %d s",
				runTime(s.from), runTime(s.to), s.codes, len(served))
		}
	}
	f.needAtLeast("successful writes", succeeded, minProbes)
	return f.verdict("%d writes succeeded; they failed for at most %d s in which others were served", succeeded, longest)
}

// excusedPeriods returns the periods in which the named faults were active.
func excusedPeriods(events []history.Event, names []string) (periods []Window) {
	active := map[string]int{}
	for _, e := range events {
		switch i, ok := active[e.Fault]; {
		case e.Type == history.FaultInjected && slices.Contains(names, e.Fault):
			active[e.Fault] = len(periods)
			periods = append(periods, Window{From: e.At, To: forever})
		case e.Type == history.FaultHealed && ok:
			periods[i].To = e.At + excuseGrace
		}
	}
	return periods
}
