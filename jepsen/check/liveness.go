package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Window is a time in which the cluster is expected to work.
type Window struct {
	Name string `json:"name"`
	// From and To are nanoseconds on the clock of the run; a To of 0 is the end of the history.
	From int64 `json:"from"`
	To   int64 `json:"to,omitempty"`
	// Recovery is the time within which a write and a linearizable read must be applied, and one of each kind that was tried
	// often enough. It counts from the first try in the window: before that there was nothing to apply. 0 expects nothing.
	Recovery time.Duration `json:"recovery,omitempty"`
	// Gap is the longest time without an acknowledged write; 0 allows any.
	Gap time.Duration `json:"gap,omitempty"`
	// Flawless allows no write that failed or stayed unknown.
	Flawless bool `json:"flawless,omitempty"`
}

// enoughTries is how often a kind of operation must have been tried to blame the cluster that none was applied. One or two
// may all have met the election that a node's return can bring.
const enoughTries = 5

// Liveness checks that the cluster works in each window. A window in which nothing was tried is undecided.
func Liveness(ops []history.Operation, windows []Window) history.Verdict {
	f := &findings{checker: "liveness"}
	if len(windows) == 0 {
		f.lacks("no window")
	}
	var longest time.Duration
	for _, w := range windows {
		if w.To == 0 {
			w.To = last(ops)
		}
		if w.Recovery > 0 {
			f.recoveries(ops, w)
		}
		if w.Gap > 0 {
			longest = max(longest, f.gap(ops, w))
		}
		if w.Flawless {
			f.failures(ops, w)
		}
	}
	return f.verdict("%d windows, at most %v without an acknowledged write where that is bounded", len(windows), longest.Round(time.Millisecond))
}

// last returns the latest time in the history.
func last(ops []history.Operation) (t int64) {
	for i := range ops {
		t = max(t, ops[i].Start, ops[i].End)
	}
	return t
}

// answered tells whether an operation was decided by the state machine.
func answered(op *history.Operation) bool {
	return op.End > 0 && (op.Outcome == history.Applied || compareFailed(op))
}

// attempt is what became of one sort of operations in a window.
type attempt struct {
	least   int // fewer tries say nothing
	tries   int
	first   int64 // the start of the first one
	success int64 // the first end of an applied one
}

// recoveries looks for the first success of writes, of linearizable reads, and of each kind.
func (f *findings) recoveries(ops []history.Operation, w Window) {
	sorts := map[string]*attempt{"write": newAttempt(1), "linearizable read": newAttempt(1)}
	for i := range ops {
		op := &ops[i]
		if op.Start < w.From || op.Start > w.To || op.Consistency == "serializable" {
			continue
		}
		sort := "linearizable read"
		if op.Kind.Writes() {
			sort = "write"
		}
		sorts[sort].add(op)
		if slices.Contains(paymentKinds, op.Kind) {
			continue // it may rightly be turned down each time, such as when others have the payment
		}
		if sorts[string(op.Kind)] == nil {
			sorts[string(op.Kind)] = newAttempt(enoughTries)
		}
		sorts[string(op.Kind)].add(op)
	}
	for _, sort := range slices.Sorted(maps.Keys(sorts)) {
		f.recovery(w, sort, sorts[sort])
	}
}

func newAttempt(least int) *attempt { return &attempt{least: least, first: forever, success: forever} }

func (a *attempt) add(op *history.Operation) {
	a.tries++
	a.first = min(a.first, op.Start)
	if answered(op) {
		a.success = min(a.success, op.End)
	}
}

// recovery judges one sort of operations.
func (f *findings) recovery(w Window, sort string, a *attempt) {
	switch {
	case a.tries == 0:
		f.lacks("%s: no %s was tried", w.Name, sort)
	case a.tries < a.least:
	case a.success == forever:
		f.add(NoRecovery, "", nil, "%s: none of %d operations of the sort %s from %v on was applied", w.Name, a.tries, sort, moment(w.From))
	case a.success-a.first > int64(w.Recovery):
		f.add(NoRecovery, "", nil, "%s: the first %s was applied %v after the first try, not %v", w.Name, sort, time.Duration(a.success-a.first), w.Recovery)
	}
}

// failures finds the writes that weren't decided by the state machine.
func (f *findings) failures(ops []history.Operation, w Window) {
	for i := range ops { // who gave up as the window ended has nothing to say
		if op := &ops[i]; op.Kind.Writes() && op.Start >= w.From && op.Start <= w.To && op.End <= w.To && !answered(op) {
			f.add(CallerFailed, op.Key, []uint64{op.ID}, "%s: a caller was told %s (%s)", w.Name, op.Outcome, op.Code)
		}
	}
}

// gap returns the longest time without an acknowledged write.
func (f *findings) gap(ops []history.Operation, w Window) (longest time.Duration) {
	tried := false
	times := []int64{w.From, w.To}
	for i := range ops {
		op := &ops[i]
		if !op.Kind.Writes() {
			continue
		}
		tried = tried || op.Start <= w.To && (op.End == 0 || op.End >= w.From)
		if answered(op) && op.End >= w.From && op.End <= w.To {
			times = append(times, op.End)
		}
	}
	if !tried || w.To <= w.From {
		f.lacks("%s: no write was tried", w.Name)
		return 0
	}
	slices.SortFunc(times, cmp.Compare[int64])
	for i := 1; i < len(times); i++ {
		gap := time.Duration(times[i] - times[i-1])
		longest = max(longest, gap)
		if gap > w.Gap {
			f.add(WriteGap, "", nil, "%s: no write was acknowledged for %v from %v on; %v are allowed", w.Name, gap, moment(times[i-1]), w.Gap)
		}
	}
	return longest
}
