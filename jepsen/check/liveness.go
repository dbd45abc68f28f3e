package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Window is a period in which the cluster is expected to be available.
type Window struct {
	Name string `json:"name"`
	// From and To are nanoseconds on the run's clock. If the To field is 0, the window extends to
	// the end of the history.
	From int64 `json:"from"`
	To   int64 `json:"to,omitempty"`
	// Recovery is the time within which a write and a linearizable read must succeed. For each kind
	// of operation that was tried often enough, one operation must also succeed within this time.
	// The time is measured from the first attempt in the window, because nothing can succeed
	// earlier. Zero disables the check.
	Recovery time.Duration `json:"recovery,omitempty"`
	// Gap is the longest allowed time without an acknowledged write. Zero disables the check.
	Gap time.Duration `json:"gap,omitempty"`
	// NoErrors requires that no write fails or has an unknown outcome.
	NoErrors bool `json:"flawless,omitempty"`
}

// minTriesPerKind is the number of times that a kind of operation must have been tried before a
// lack of successes counts as a violation. One or two tries could all fail during the leader
// election that a returning node can trigger.
const minTriesPerKind = 5

// Liveness checks that the cluster is available in each window. If no operation was tried in a
// window, the verdict is undecided.
func Liveness(ops []history.Operation, windows []Window) history.CheckerReport {
	f := &findings{checker: "liveness"}
	if len(windows) == 0 {
		f.undecided("no time window to check")
	}
	var longest time.Duration
	for _, w := range windows {
		if w.To == 0 {
			w.To = lastTime(ops)
		}
		if w.Recovery > 0 {
			f.checkRecoveries(ops, w)
		}
		if w.Gap > 0 {
			longest = max(longest, f.checkWriteGaps(ops, w))
		}
		if w.NoErrors {
			f.checkNoFailedWrites(ops, w)
		}
	}
	return f.verdict("%d time windows; longest gap between acknowledged writes in windows with a limit: %v", len(windows), longest.Round(time.Millisecond))
}

// lastTime returns the latest time in the history.
func lastTime(ops []history.Operation) (t int64) {
	for i := range ops {
		t = max(t, ops[i].Start, ops[i].End)
	}
	return t
}

// executed reports whether the state machine executed op, that is, whether op was applied or its
// comparison failed.
func executed(op *history.Operation) bool {
	return op.End > 0 && (op.Outcome == history.Applied || compareFailed(op))
}

// recoveryStats summarizes one class of operations in a window.
type recoveryStats struct {
	minTries int // The class is checked only if it was tried at least this many times.
	tries    int
	first    int64 // start time of the first try
	success  int64 // earliest end time of a successful try
}

// checkRecoveries checks the time to the first success for writes, for linearizable reads, and for
// each kind of operation.
func (f *findings) checkRecoveries(ops []history.Operation, w Window) {
	classes := map[string]*recoveryStats{"write": newRecoveryStats(1), "linearizable read": newRecoveryStats(1)}
	for i := range ops {
		op := &ops[i]
		if op.Start < w.From || op.Start > w.To || op.Consistency == "serializable" {
			continue
		}
		class := "linearizable read"
		if op.Kind.Writes() {
			class = "write"
		}
		classes[class].add(op)
		if slices.Contains(paymentKinds, op.Kind) {
			// Every payment operation may be correctly rejected, for example if another consumer
			// holds the payment.
			continue
		}
		if classes[string(op.Kind)] == nil {
			classes[string(op.Kind)] = newRecoveryStats(minTriesPerKind)
		}
		classes[string(op.Kind)].add(op)
	}
	for _, class := range slices.Sorted(maps.Keys(classes)) {
		f.checkRecovery(w, class, classes[class])
	}
}

func newRecoveryStats(least int) *recoveryStats {
	return &recoveryStats{minTries: least, first: forever, success: forever}
}

func (a *recoveryStats) add(op *history.Operation) {
	a.tries++
	a.first = min(a.first, op.Start)
	if executed(op) {
		a.success = min(a.success, op.End)
	}
}

// checkRecovery checks that one class of operations succeeded within w.Recovery.
func (f *findings) checkRecovery(w Window, class string, a *recoveryStats) {
	switch {
	case a.tries == 0:
		f.undecided("%s: no %s was attempted", w.Name, class)
	case a.tries < a.minTries:
	case a.success == forever:
		f.add(NoRecovery, "", nil, "%s: none of %d operations of type %s was applied after %v", w.Name, a.tries, class, runTime(w.From))
	case a.success-a.first > int64(w.Recovery):
		f.add(NoRecovery, "", nil, "%s: the first %s was applied %v after the first attempt; the limit is %v", w.Name, class, time.Duration(a.success-a.first), w.Recovery)
	}
}

// checkNoFailedWrites records a violation for each write in w that the state machine did not
// execute.
func (f *findings) checkNoFailedWrites(ops []history.Operation, w Window) {
	for i := range ops { // writes that ended after the window are ignored
		if op := &ops[i]; op.Kind.Writes() && op.Start >= w.From && op.Start <= w.To && op.End <= w.To && !executed(op) {
			f.add(CallerFailed, op.Key, []uint64{op.ID}, "%s: a client got the outcome %s (%s)", w.Name, op.Outcome, op.Code)
		}
	}
}

// checkWriteGaps records a violation for each period in w that has no acknowledged write and is
// longer than w.Gap. It returns the longest period without an acknowledged write.
func (f *findings) checkWriteGaps(ops []history.Operation, w Window) (longest time.Duration) {
	tried := false
	times := []int64{w.From, w.To}
	for i := range ops {
		op := &ops[i]
		if !op.Kind.Writes() {
			continue
		}
		tried = tried || (op.Start <= w.To && (op.End == 0 || op.End >= w.From))
		if executed(op) && op.End >= w.From && op.End <= w.To {
			times = append(times, op.End)
		}
	}
	if !tried || w.To <= w.From {
		f.undecided("%s: no write was attempted", w.Name)
		return 0
	}
	slices.SortFunc(times, cmp.Compare[int64])
	for i := 1; i < len(times); i++ {
		gap := time.Duration(times[i] - times[i-1])
		longest = max(longest, gap)
		if gap > w.Gap {
			f.add(WriteGap, "", nil, "%s: no write was acknowledged for %v, starting at %v; the limit is %v", w.Name, gap, runTime(times[i-1]), w.Gap)
		}
	}
	return longest
}
