package check

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// registerTimeout limits the time spent checking registers for linearizability.
const registerTimeout = 30 * time.Second

// Basis holds the inputs that the checkers need in addition to a run's operations and events. It is
// saved with the history, so that rechecking a saved history cannot pass if the original run did
// not.
type Basis struct {
	Windows []Window `json:"windows"`
	Expect  Expect   `json:"expect"`
	// Heartbeat is the heartbeat timeout of the nodes. If it is set, the Succession checker
	// compares leader changes with this timeout.
	Heartbeat time.Duration `json:"heartbeat,omitempty"`
	// Steady requires that memory and disk use stay flat; see the Steady checker function.
	Steady bool `json:"steady,omitempty"`
	// Accidents adds the checkers of an accidents round. Excused names the faults during which the
	// quiet tenant's writes may fail.
	Accidents bool     `json:"accidents,omitempty"`
	Excused   []string `json:"excused,omitempty"`
	// ProcessFailures lists process failures that no client operation reveals, such as a panic in a
	// node's log.
	ProcessFailures []string `json:"troubles,omitempty"`
}

// All runs every checker that applies to the history. A checker runs even if the history has writes
// for it to check but no reads. Its verdict is then undecided, because only a read could reveal an
// error.
func All(ops []history.Operation, events []history.Event, b Basis) []history.CheckerReport {
	// A restore to an earlier point loses acknowledged writes, and their log indexes are used
	// again.
	kept := withoutLost(ops, events)
	verdicts := []history.CheckerReport{Indices(kept), Replicas(events), Restores(events), Local(kept, events)}
	if slices.ContainsFunc(ops, func(op history.Operation) bool { return op.Sequence > 0 }) {
		verdicts = append(verdicts, Answers(ops))
	}
	present := map[history.Kind]bool{}
	for _, op := range ops {
		present[op.Kind] = true
	}
	for _, c := range []struct {
		kinds []history.Kind
		check func([]history.Operation) history.CheckerReport
	}{
		{[]history.Kind{history.Append, history.List}, Append},
		{[]history.Kind{history.Increment, history.Count}, Counter},
		{[]history.Kind{history.Transfer, history.Balances}, Transfers},
		{[]history.Kind{history.Scan}, Set}, // If there is no scan, puts are checked as register writes.
		{[]history.Kind{history.Grant}, Fences},
		{[]history.Kind{history.Deliver}, func(ops []history.Operation) history.CheckerReport { return Redeliveries(ops, events) }},
		{registerKinds, func(ops []history.Operation) history.CheckerReport { return Register(ops, registerTimeout) }},
		{paymentKinds, func(ops []history.Operation) history.CheckerReport { return Payments(ops, events) }},
	} {
		if slices.ContainsFunc(c.kinds, func(k history.Kind) bool { return present[k] }) {
			verdicts = append(verdicts, c.check(ops))
		}
	}
	if present[history.Watch] {
		verdicts = append(verdicts, Watches(ops, b.Expect))
	}
	if present[history.Hold] {
		verdicts = append(verdicts, Locks(ops, events, b.Expect))
	}
	if present[history.ProcessBatch] || ledgerOf(ops, history.BatchLedger) != nil {
		verdicts = append(verdicts, Batches(ops, b.Expect))
	}
	if present[history.Book] || b.Expect.Bookings > 0 {
		verdicts = append(verdicts, Entries(ops, events, b.Expect))
	}
	if present[history.Post] {
		verdicts = append(verdicts, Backups(ops, events))
	}
	if countEvents(events, history.Ready) > 0 {
		verdicts = append(verdicts, Ready(kept, events))
	}
	if b.Steady {
		verdicts = append(verdicts, Steady(events))
	}
	if b.Accidents {
		verdicts = append(verdicts, Accidents(ops, events, b.Excused)...)
	}
	if b.Heartbeat > 0 {
		verdicts = append(verdicts, Succession(events, b.Heartbeat))
	}
	traffic := slices.DeleteFunc(slices.Clone(ops), isBackground)
	return append(verdicts, Liveness(traffic, b.Windows), Vacuous(traffic, events, b.Expect), Processes(b.ProcessFailures))
}

// isBackground reports whether an operation belongs to the watch, lock, batch or entries workload,
// or has its own checker in an accidents round. Those operations block or fail on purpose, so they
// are not used to measure availability.
func isBackground(op history.Operation) bool {
	switch op.Kind {
	case history.Change, history.Watch, history.Ledger, history.Hold, history.LockedWrite, history.ProcessBatch, history.Consume,
		history.Handle, history.Administer, history.Probe, history.Tenure, history.Release, history.Orphan,
		history.Book, history.ReadEntries:
		return true
	}
	return false
}

// Processes reports a violation for each of the given process failures. These are failures that no
// client operation reveals.
func Processes(troubles []string) history.CheckerReport {
	f := &findings{checker: "processes"}
	for _, t := range troubles {
		f.add(ProcessFailure, "", nil, "%s", t)
	}
	if f.total > 0 {
		return f.verdict("checked the node logs and that all nodes recovered")
	}
	return f.verdict("no panic, data race or fatal error in any log; all nodes recovered")
}
