package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Violation kinds of an accidents round, in addition to TwoHolders.
const (
	// LockOutlivedHolder means that a dead holder's lock was held for much longer than its TTL.
	LockOutlivedHolder = "lock outlived its holder"
	// AdministratorLockedOut means that an administrator's commands kept failing although a quorum
	// was up.
	AdministratorLockedOut = "administrator locked out"
	// Starved means that the quiet tenant's writes kept failing while those of others succeeded.
	Starved = "tenant starved"
	// Unexplained means that writes kept failing, and neither health nor status showed the cause.
	Unexplained = "unexplained outage"
	// AboveFormula means that a node's memory or disk use stayed above the documented estimate.
	AboveFormula = "resource use above the formula"
)

// Accidents runs the checkers of an accidents round. A busy machine must not cause a violation, so
// none of them relies on elapsed time alone. They count cluster time, snapshots, or the seconds in
// which other requests were served promptly.
func Accidents(ops []history.Operation, events []history.Event, excused []string) []history.CheckerReport {
	return []history.CheckerReport{
		DeadHolders(ops), ForcedReleases(ops), Administration(ops, events), QuietTenant(ops, events, excused),
		Explanations(ops, events), Footprints(events),
	}
}

// ofKind returns the operations of one kind in the order in which they started.
func ofKind(ops []history.Operation, kind history.Kind) (found []history.Operation) {
	for _, op := range ops {
		if op.Kind == kind {
			found = append(found, op)
		}
	}
	slices.SortStableFunc(found, func(a, b history.Operation) int { return cmp.Compare(a.Start, b.Start) })
	return found
}

// streak is a period in which all operations of one process failed. It ends with the next success,
// or when the last operation started.
type streak struct {
	process  string
	first    uint64 // the ID of the first failed operation
	from, to int64
	codes    []string
}

// streaks returns the streaks among ops, which must be sorted by start time, and the number of
// successful operations.
func streaks(ops []history.Operation) (all []*streak, succeeded int) {
	open := map[string]*streak{}
	for _, op := range ops {
		s := open[op.Process]
		if op.Outcome == history.Applied {
			if succeeded++; s != nil {
				s.to = op.End
				delete(open, op.Process)
			}
			continue
		}
		if s == nil {
			s = &streak{process: op.Process, first: op.ID, from: op.Start}
			open[op.Process], all = s, append(all, s)
		}
		if s.to = op.Start; !slices.Contains(s.codes, op.Code) {
			s.codes = append(s.codes, op.Code)
		}
	}
	return all, succeeded
}

// servedSeconds returns the start of each second from one time to another in which a write was sent
// and then acknowledged within a second. In those seconds, the cluster and the harness both ran.
func servedSeconds(ops []history.Operation, from, to int64) []int64 {
	const second = int64(time.Second)
	served := map[int64]bool{}
	for i := range ops {
		op := &ops[i]
		if op.Kind.Writes() && executed(op) && op.Start >= from && op.End <= to && op.End-op.Start <= second {
			served[op.Start-(op.Start-from)%second] = true
		}
	}
	return slices.Sorted(maps.Keys(served))
}

// surveys returns the health of all nodes for each survey from one time to another.
func surveys(events []history.Event, from, to int64) (all [][]history.Health) {
	for _, e := range events {
		if e.Type == history.Surveyed && e.At >= from && e.At <= to {
			all = append(all, e.Health)
		}
	}
	return all
}
