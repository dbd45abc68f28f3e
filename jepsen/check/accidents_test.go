package check_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

func at(seconds int) int64 { return int64(seconds) * int64(time.Second) }

// everySecond returns one operation per second for 100 s. Those from one second to another fail
// with the given code.
func everySecond(kind history.Kind, code string, from, to int) (ops []history.Operation) {
	for s := range 100 {
		op := history.Operation{Process: string(kind), Kind: kind, Outcome: history.Applied, Start: at(s), End: at(s) + 1}
		if s >= from && s < to {
			op.Outcome, op.Code = history.Failed, code
		}
		ops = append(ops, op)
	}
	return ops
}

// othersServed returns the writes of a client that is served in every second, except from one to
// another.
func othersServed(from, to int) []history.Operation {
	return everySecond(history.Increment, "UNAVAILABLE", from, to)
}

// surveyed returns one survey per second for 100 s. The nodes are healthy and n1 leads, except that
// change modifies the surveys from one second to another.
func surveyed(from, to int, change func([]history.Health)) (events []history.Event) {
	for s := range 100 {
		var nodes []history.Health
		for _, id := range []string{"n1", "n2", "n3"} {
			nodes = append(nodes, history.Health{Node: id, Responds: true, Healthy: true, Leader: "n1"})
		}
		if s >= from && s < to {
			change(nodes)
		}
		events = append(events, history.Event{At: at(s), Type: history.Surveyed, Health: nodes})
	}
	return events
}

func silent(indexes ...int) func([]history.Health) {
	return func(nodes []history.Health) {
		for _, i := range indexes {
			nodes[i] = history.Health{Node: nodes[i].Node}
		}
	}
}

func warns(name string) func([]history.Health) {
	return func(nodes []history.Health) { nodes[0].Warnings = []string{name} }
}

func requireResult(t *testing.T, want history.Result, v history.CheckerReport, why string) {
	t.Helper()
	require.Equal(t, want, v.Result, "%s: %v", why, v)
}

func TestAccidentCheckersAreUndecidedWithNothingToCheck(t *testing.T) {
	verdicts := check.Accidents(othersServed(0, 0), nil, nil)
	require.Len(t, verdicts, 6)
	for _, v := range verdicts {
		requireResult(t, history.Undecided, v, v.Checker)
		require.Contains(t, check.All(othersServed(0, 0), nil, check.Basis{Accidents: true}), v)
	}
}

func TestDeadHoldersCountsClusterTime(t *testing.T) {
	orphans := func(outcome history.Outcome, held ...time.Duration) (ops []history.Operation) {
		for _, d := range held {
			ops = append(ops, history.Operation{Kind: history.Orphan, Outcome: outcome, Start: at(1), End: at(90),
				Lock: &history.LockRecord{TTL: 2 * time.Second, Orphaned: d}})
		}
		return ops
	}
	const s = time.Second
	requireResult(t, history.Pass, check.DeadHolders(orphans(history.Applied, 2*s, 2*s, 6*s)), "real time is irrelevant")
	requireResult(t, history.Undecided, check.DeadHolders(orphans(history.Unknown, s, s, s)), "no lock was freed")
	requireViolation(t, check.DeadHolders(orphans(history.Applied, 2*s, 2*s, 7*s)), check.LockOutlivedHolder)
	requireViolation(t, check.DeadHolders(orphans(history.Unknown, 20*s)), check.LockOutlivedHolder)
}

func TestForcedReleasesBoundsTheOverlap(t *testing.T) {
	verdict := func(release history.Outcome, liveUntil int, others []history.Operation) history.CheckerReport {
		tenure := func(token uint64, granted, live int) history.Operation {
			return history.Operation{Kind: history.Tenure, Key: "lock", Outcome: history.Applied, End: at(granted),
				Lock: &history.LockRecord{Token: token, TTL: 5 * time.Second, LiveUntil: at(live)}}
		}
		return check.ForcedReleases(append(others, tenure(1, 1, liveUntil), tenure(2, 10, 99), history.Operation{
			Kind: history.Release, Key: "lock", Outcome: release, Start: at(9), End: at(10), Lock: &history.LockRecord{Token: 1}}))
	}
	requireResult(t, history.Pass, verdict(history.Applied, 15, othersServed(0, 0)), "the holder noticed within its TTL")
	requireResult(t, history.Pass, verdict(history.Applied, 60, othersServed(12, 58)), "the machine stalled")
	requireResult(t, history.Undecided, verdict(history.Unknown, 60, othersServed(0, 0)), "the release may have been late")
	requireViolation(t, verdict(history.Applied, 25, othersServed(0, 0)), check.TwoHolders)
	requireViolation(t, verdict(history.Failed, 11, othersServed(0, 0)), check.TwoHolders)
}

func TestAdministrationNeedsOnlyAQuorum(t *testing.T) {
	long, short := everySecond(history.Administer, "CLIENTS_FULL", 10, 50), everySecond(history.Administer, "", 10, 20)
	requireResult(t, history.Pass, check.Administration(short, surveyed(0, 0, nil)), "elections take time")
	requireResult(t, history.Pass, check.Administration(long, surveyed(12, 48, silent(0, 1))), "there was no quorum")
	requireResult(t, history.Undecided, check.Administration(long, nil), "the nodes were not surveyed")
	requireViolation(t, check.Administration(long, surveyed(12, 48, silent(0))), check.AdministratorLockedOut)
	requireViolation(t, check.Administration(everySecond(history.Administer, "", 60, 100), surveyed(0, 0, nil)), check.AdministratorLockedOut)
}

func TestQuietTenantIsComparedWithOthers(t *testing.T) {
	verdict := func(others []history.Operation, fault string, healed int) history.CheckerReport {
		events := []history.Event{{At: at(10), Type: history.FaultInjected, Fault: fault},
			{At: at(healed), Type: history.FaultHealed, Fault: fault}}
		return check.QuietTenant(append(everySecond(history.Probe, "INBOX_FULL", 10, 50), others...), events, []string{"quota"})
	}
	slow := othersServed(0, 0)
	for i := range slow {
		slow[i].End += at(3)
	}
	requireResult(t, history.Pass, verdict(othersServed(12, 48), "greedy", 50), "no client was served")
	requireResult(t, history.Pass, verdict(slow, "greedy", 50), "no client was served promptly")
	requireResult(t, history.Pass, verdict(othersServed(0, 0), "quota", 48), "the operator lowered a quota")
	requireViolation(t, verdict(othersServed(0, 0), "quota", 20), check.Starved)
	requireViolation(t, verdict(othersServed(0, 0), "greedy", 50), check.Starved)
}

func TestExplanationsMustMatchTheOutage(t *testing.T) {
	verdict := func(code string, change func([]history.Health)) history.CheckerReport {
		return check.Explanations(everySecond(history.Probe, code, 10, 50), surveyed(30, 50, change))
	}
	requireResult(t, history.Pass, verdict("KEY_SPACE_FULL", warns("key_space_bytes")), "the quota is named")
	requireResult(t, history.Pass, verdict(history.CodePaused, warns("consumers_paused")), "the pause is named")
	requireResult(t, history.Pass, verdict("INBOX_FULL", warns("cluster_disk_full")), "the disk is named")
	requireResult(t, history.Pass, verdict("UNANSWERED", func(n []history.Health) { n[0].Healthy = false }), "the leader is unhealthy")
	requireViolation(t, verdict("KEY_SPACE_FULL", warns("consumers_paused")), check.Unexplained)
	requireViolation(t, verdict("UNANSWERED", silent(2)), check.Unexplained)

	outage, earlyElection := everySecond(history.Probe, "UNANSWERED", 10, 50), surveyed(10, 15, silent(0))
	requireViolation(t, check.Explanations(outage, earlyElection), check.Unexplained)
	requireResult(t, history.Undecided, check.Explanations(outage, nil), "the nodes were not surveyed")
	requireResult(t, history.Undecided, check.Explanations(everySecond(history.Probe, "", 10, 30), earlyElection), "the outage was short")
}

func TestFootprintsFollowTheCapacityFormulas(t *testing.T) {
	// The node starts above every formula, and ends with the given footprint.
	verdict := func(last history.Footprint, seconds, snapshotEvery int) history.CheckerReport {
		var events []history.Event
		for s := 0; s <= seconds; s++ {
			p := history.Footprint{Memory: 1e10, Disk: 1e10, Archive: 1e10}
			if s == seconds {
				p = last
			}
			p.Snapshot = uint64(s / snapshotEvery)
			events = append(events, history.Event{At: at(s), Type: history.Measured, Node: "n1", Footprint: &p})
		}
		return check.Footprints(events)
	}
	within := history.Footprint{Resident: 100e6, Records: 1e6, Results: 40e6, Memory: 553e6, Disk: 2050e6, Archive: 258e6}
	requireResult(t, history.Pass, verdict(within, 50, 10), "all resources are at their limits")
	for _, resource := range []*int64{&within.Memory, &within.Disk, &within.Archive} {
		*resource += 1e6
		requireViolation(t, verdict(within, 50, 10), check.AboveFormula)
		requireResult(t, history.Undecided, verdict(within, 50, 20), "too few snapshots")
		requireResult(t, history.Undecided, verdict(within, 20, 1), "too little time")
		*resource -= 1e6
	}
}

func TestVacuousRequiresTheExpectedFaults(t *testing.T) {
	events := []history.Event{{Type: history.FaultConfirmed, Fault: "quota"}, {Type: history.FaultInjected, Fault: "clock"}}
	requireResult(t, history.Pass, check.Vacuous(nil, events, check.Expect{Faults: []string{"quota"}}), "confirmed")
	requireResult(t, history.Undecided, check.Vacuous(nil, events, check.Expect{Faults: []string{"clock"}}), "only injected")
}
