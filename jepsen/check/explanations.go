package check

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// LongOutage is how long writes may fail before health or status must show the cause.
	LongOutage = 30 * time.Second
	// surveyLead is how long before the end of LongOutage a survey already counts, so that an
	// outage of exactly that length has surveys to check.
	surveyLead = 5 * time.Second
	minSurveys = 2
)

// causes maps an error code to the warnings that explain it. An unrelated warning explains nothing.
var causes = map[string][]string{
	"KEY_SPACE_FULL":   {"key_space_bytes", "cluster_disk_full"},
	"INBOX_FULL":       {"inbox_records", "inbox_bytes", "inbox_memory_bytes", "cluster_disk_full"},
	"CLIENTS_FULL":     {"max_clients"},
	history.CodePaused: {"consumers_paused"},
}

// Explanations checks that health or status shows the cause whenever the quiet tenant's writes fail
// for LongOutage.
func Explanations(ops []history.Operation, events []history.Event) history.CheckerReport {
	f := &findings{checker: "explanations"}
	all, _ := streaks(ofKind(ops, history.Probe))
	outages := 0
	for _, s := range all {
		late := surveys(events, s.from+int64(LongOutage-surveyLead), s.to)
		if s.to-s.from < int64(LongOutage) || len(late) < minSurveys {
			continue
		}
		outages++
		if !slices.ContainsFunc(late, s.explainedBy) {
			f.add(Unexplained, s.process, []uint64{s.first}, "writes failed from %v to %v with %v, but the nodes reported %+v",
				runTime(s.from), runTime(s.to), s.codes, late[len(late)-1])
		}
	}
	f.needAtLeast("long outages", outages, 1)
	return f.verdict("%d outages of at least %v", outages, LongOutage)
}

// explainedBy reports whether a survey shows why the streak's writes fail: there is no healthy
// leader, or a warning matches one of the errors. An unhealthy follower stops no writes.
func (s *streak) explainedBy(nodes []history.Health) bool {
	var wanted []string
	for _, code := range s.codes {
		wanted = append(wanted, causes[code]...)
	}
	healthyLeader := false
	for _, h := range nodes {
		if slices.ContainsFunc(h.Warnings, func(w string) bool { return slices.Contains(wanted, w) }) {
			return true
		}
		leads := slices.ContainsFunc(nodes, func(other history.Health) bool { return other.Leader == h.Node })
		healthyLeader = healthyLeader || (h.Healthy && leads)
	}
	return !healthyLeader
}
