package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Expect is the minimum activity that a run must contain for its verdicts to be meaningful.
type Expect struct {
	// Applied is the minimum number of applied operations of each kind.
	Applied map[history.Kind]int `json:"applied,omitempty"`
	// LeaderChanges, Replayed, Restores and Kills are the minimum numbers of leader changes,
	// replayed responses, snapshot restores and node exits.
	LeaderChanges int `json:"leader_changes,omitempty"`
	Replayed      int `json:"replayed,omitempty"`
	Restores      int `json:"restores,omitempty"`
	Kills         int `json:"kills,omitempty"`
	// Archived is the minimum number of nodes that must be seen with archived records.
	Archived int `json:"archived,omitempty"`
	// WatchResets is the minimum number of watches that must be reset or be notified that their
	// history is gone.
	WatchResets int `json:"watch_resets,omitempty"`
	// LateWrites is the minimum number of writes that the cluster must reject because the writer
	// had lost its lock.
	LateWrites int `json:"late_writes,omitempty"`
	// BatchReplays is the minimum number of batches whose retry must get the stored response.
	BatchReplays int `json:"batch_replays,omitempty"`
	// Bookings and DoomedBookings are the minimum numbers of bookings that must be committed, and be
	// read before a restore discards them.
	Bookings       int `json:"bookings,omitempty"`
	DoomedBookings int `json:"doomed_bookings,omitempty"`
	// WithheldOps accepts a duplicate in a batch without its operations' results. A node withholds
	// them if the caller has just lost its permission for the keys.
	WithheldOps bool `json:"withheld_ops,omitempty"`
	// Notes lists texts that must each appear in a Note event.
	Notes []string `json:"notes,omitempty"`
	// Faults lists faults that must each be confirmed at least once.
	Faults []string `json:"faults,omitempty"`
	// FaultWindows requires that every fault was confirmed, and that the cluster made progress
	// during the faults that left a quorum available:
	//
	//   - Each such fault overlaps an operation that was eventually applied.
	//   - During each such fault that is longer than 2 s, an applied operation both starts and
	//     ends.
	//   - If the shorter faults total more than 4 s, an applied operation starts and ends during
	//     one of them.
	FaultWindows bool `json:"fault_windows,omitempty"`
}

const (
	// shortFault is how long one fault may last without an applied operation. Electing a new leader
	// takes almost a second.
	shortFault = int64(2 * time.Second)
	// shortFaultsTotal is how long all short faults together may last without an applied operation.
	shortFaultsTotal = int64(4 * time.Second)
)

// Vacuous checks that the run contains the minimum activity that the expect argument specifies. The
// verdict is either pass or undecided; this checker never fails a run.
func Vacuous(ops []history.Operation, events []history.Event, expect Expect) history.CheckerReport {
	f := &findings{checker: "not vacuous"}
	kinds, replays := countApplied(ops)
	for _, kind := range slices.Sorted(maps.Keys(expect.Applied)) {
		f.needAtLeast("applied "+string(kind), kinds[kind], expect.Applied[kind])
	}
	f.needAtLeast("leader changes", leaderChanges(events), expect.LeaderChanges)
	f.needAtLeast("replayed responses", replays, expect.Replayed)
	f.needAtLeast("restores", countEvents(events, history.Restored), expect.Restores)
	f.needAtLeast("exits", countEvents(events, history.Exited), expect.Kills)
	f.needAtLeast("nodes with archived records", countEvents(events, history.Archived), expect.Archived)
	for _, text := range expect.Notes {
		noted := func(e history.Event) bool { return e.Type == history.Note && e.Text == text }
		f.needAtLeast("occurrences of "+text, boolToInt(slices.ContainsFunc(events, noted)), 1)
	}
	for _, name := range expect.Faults {
		confirmed := func(e history.Event) bool { return e.Type == history.FaultConfirmed && e.Fault == name }
		f.needAtLeast("confirmations of "+name, boolToInt(slices.ContainsFunc(events, confirmed)), 1)
	}
	if expect.FaultWindows {
		f.checkFaultWindows(ops, events)
	}
	return f.verdict("%d operations, %d events, %d leader changes, %d replayed responses", len(ops), len(events), leaderChanges(events), replays)
}

// needAtLeast marks the verdict as undecided if the count n is below the given minimum.
func (f *findings) needAtLeast(what string, n, least int) {
	if n < least {
		f.undecided("%d %s, expected at least %d", n, what, least)
	}
}

// countApplied returns the number of applied operations of each kind and the number of replayed
// responses. A failed comparison changes nothing, so it is not counted as applied.
func countApplied(ops []history.Operation) (kinds map[history.Kind]int, replays int) {
	kinds = map[history.Kind]int{}
	for i := range ops {
		op := &ops[i]
		if executed(op) && !compareFailed(op) {
			kinds[op.Kind]++
		}
		replays += boolToInt(replayed(op))
	}
	return kinds, replays
}

// replayed reports whether any attempt of op received a stored response.
func replayed(op *history.Operation) bool {
	return op.Replayed || slices.ContainsFunc(op.Attempts, func(a history.Attempt) bool { return a.Replayed })
}

func countEvents(events []history.Event, t history.EventType) (n int) {
	for _, e := range events {
		if e.Type == t {
			n++
		}
	}
	return n
}

// leaderChanges returns the number of terms that had a leader, not counting the first.
func leaderChanges(events []history.Event) int {
	terms := map[uint64]bool{}
	for _, e := range events {
		if e.Type == history.Leader {
			terms[e.Term] = true
		}
	}
	return max(len(terms)-1, 0)
}

// fault is one injection of a fault.
type fault struct {
	name     string
	quorum   bool
	from, to int64 // times of confirmation and healing; 0 if that did not happen
}

// checkFaultWindows checks the conditions described at Expect.FaultWindows.
func (f *findings) checkFaultWindows(ops []history.Operation, events []history.Event) {
	all := injections(events)
	if len(all) == 0 {
		f.undecided("no fault was injected")
	}
	// These variables hold the total length of the short faults, and whether the cluster made
	// progress during any of them.
	short, worked := int64(0), false
	for _, w := range all {
		if w.from == 0 {
			f.undecided("fault %s was not confirmed", w.name)
			continue
		}
		if w.to == 0 {
			w.to = lastTime(ops)
		}
		if !w.quorum {
			continue
		}
		overlaps, inside := w.progress(ops)
		switch {
		case !overlaps, !inside && w.to-w.from > shortFault:
			f.undecided("nothing was applied during fault %s from %v to %v", w.name, runTime(w.from), runTime(w.to))
		case w.to-w.from <= shortFault:
			short, worked = short+w.to-w.from, worked || inside
		}
	}
	if short > shortFaultsTotal && !worked {
		f.undecided("nothing was applied during any of the short faults, which lasted %v in total", time.Duration(short))
	}
}

// progress reports whether the fault overlaps an operation that was eventually applied, and whether
// such an operation both began and ended during the fault.
func (w *fault) progress(ops []history.Operation) (overlaps, inside bool) {
	for i := range ops {
		op := &ops[i]
		if !executed(op) || op.Start > w.to || op.End < w.from {
			continue
		}
		overlaps = true
		if op.Start >= w.from && op.End <= w.to {
			return true, true
		}
	}
	return overlaps, false
}

// injections builds a fault value from each injection event and the matching confirmation and
// healing events. It returns the faults in time order.
func injections(events []history.Event) (all []*fault) {
	events = slices.Clone(events)
	slices.SortStableFunc(events, func(a, b history.Event) int { return cmp.Compare(a.At, b.At) })
	active := map[string]*fault{}
	for _, e := range events {
		current := active[e.Fault]
		switch {
		case e.Type == history.FaultInjected:
			active[e.Fault] = &fault{name: e.Fault, quorum: e.Quorum}
			all = append(all, active[e.Fault])
		case current == nil:
		case e.Type == history.FaultConfirmed && current.from == 0:
			current.from = e.At
		case e.Type == history.FaultHealed:
			current.to = e.At
			delete(active, e.Fault)
		}
	}
	return all
}
