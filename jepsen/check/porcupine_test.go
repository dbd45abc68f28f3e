package check_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// porcupineAccepts reports whether Porcupine's search finds a history linearizable. The history
// must be small, use one key, and have no failed operations or retries.
func porcupineAccepts(ops []history.Operation, step func(state string, op history.Operation) (bool, string)) bool {
	var all []porcupine.Operation
	for _, op := range ops {
		end := op.End
		if op.Outcome == history.Unknown {
			end = math.MaxInt64
		}
		all = append(all, porcupine.Operation{Input: op, Call: op.Start, Return: end})
	}
	return porcupine.CheckOperations(porcupine.Model{
		Init: func() any { return "" },
		Step: func(state, input, _ any) (bool, any) { return step(state.(string), input.(history.Operation)) },
	}, all)
}

func listStep(state string, op history.Operation) (bool, string) {
	if op.Kind == history.List {
		return op.Answer == state, state
	}
	after := strings.TrimPrefix(state+","+op.Argument, ",")
	return op.Outcome == history.Unknown || int64(strings.Count(after, ",")+1) == op.Number, after
}

// counterStep is the step function of a counter. Its state is the count in unary.
func counterStep(state string, op history.Operation) (bool, string) {
	if op.Kind == history.Count {
		return int(op.Number) == len(state), state
	}
	return op.Outcome == history.Unknown || int(op.Number) == len(state)+1, state + "1"
}

// perturb makes one random change to a history. The change may or may not make the history invalid.
func perturb(w *simulator) {
	op := &w.ops[w.IntN(len(w.ops))]
	if op == w.finalRead() {
		return
	}
	move := w.Int64N(100) - 50
	elements := strings.Split(op.Answer, ",")
	switch n := w.IntN(7); {
	case n <= 1:
		op.Start = max(op.Start+move, 1)
		if op.End > 0 {
			op.End = max(op.End+move, op.Start)
		}
	case n == 2:
		w.swapTimes(op)
	case n == 3 && op.Number > 1:
		op.Number--
	case n == 4 && op.Kind == history.Append && op.Number > 0, n == 4 && op.Kind == history.Count:
		op.Number++
	case n == 5 && len(elements) > 1:
		i := w.IntN(len(elements) - 1)
		elements[i], elements[i+1] = elements[i+1], elements[i]
		op.Answer = strings.Join(elements, ",")
	case n == 6 && len(elements) > 1:
		op.Answer = strings.Join(elements[:w.IntN(len(elements)-1)+1], ",")
	}
}

// swapTimes swaps the start and end times of op with those of another, randomly chosen operation.
func (w *simulator) swapTimes(op *history.Operation) {
	final := w.finalRead()
	other := &w.ops[w.IntN(len(w.ops))]
	if other == final || op.End == 0 || other.End == 0 {
		return
	}
	op.Start, op.End, other.Start, other.End = other.Start, other.End, op.Start, op.End
}

// moveFinalReadLast makes the final read begin after all other operations have ended.
func (w *simulator) moveFinalReadLast() {
	final := w.finalRead()
	for _, op := range w.ops {
		if op.ID != final.ID {
			final.Start = max(final.Start, op.End+1)
		}
	}
	final.End = max(final.End, final.Start)
}

// requireAgreesWithSearch checks that a checker agrees with Porcupine's search on many small
// histories, some of which are invalid.
func requireAgreesWithSearch(t *testing.T, histories int, run func(*simulator, int, int) []history.Operation,
	checker func([]history.Operation) history.CheckerReport, step func(string, history.Operation) (bool, string)) {
	t.Helper()
	count := map[bool]int{}
	for seed := range uint64(slow.Cases(t, histories)) {
		w := newSimulator(seed)
		w.failed, w.serial, w.attempts, w.unknown = 0, 0, false, 0.3
		run(w, 4+w.IntN(6), 1)
		for range w.IntN(4) {
			perturb(w)
		}
		w.moveFinalReadLast()
		want := porcupineAccepts(w.ops, step)
		v := checker(w.ops)
		require.NotEqual(t, history.Undecided, v.Result, "seed %d: %+v", seed, v)
		require.Equal(t, want, v.Result == history.Pass, "seed %d: %+v\n%s", seed, v, describe(w.ops))
		count[want]++
	}
	require.Greater(t, count[true], slow.Cases(t, histories/10))
	require.Greater(t, count[false], slow.Cases(t, histories/10))
}

// describe formats a history, sorted by start time.
func describe(ops []history.Operation) string {
	ops = slices.Clone(ops)
	slices.SortFunc(ops, func(a, b history.Operation) int { return int(a.Start - b.Start) })
	var b strings.Builder
	for _, op := range ops {
		fmt.Fprintf(&b, "%d %s %s %s [%d, %d] %q %d\n", op.ID, op.Kind, op.Argument, op.Outcome, op.Start, op.End, op.Answer, op.Number)
	}
	return b.String()
}

// The linear-time list checker gives the same verdicts as an exhaustive search.
func TestAppendCheckerAgreesWithExhaustiveSearch(t *testing.T) {
	requireAgreesWithSearch(t, 3000, listRun, check.Append, listStep)
}

// The linear-time counter checker gives the same verdicts as an exhaustive search.
func TestCounterCheckerAgreesWithExhaustiveSearch(t *testing.T) {
	requireAgreesWithSearch(t, 3000, counterRun, check.Counter, counterStep)
}

// registerStep is the step function of a register. Its state is the value, or "" if the key is
// absent.
func registerStep(state string, op history.Operation) (bool, string) {
	matches := true
	switch op.Kind {
	case history.Get:
		return op.Answer == state, state
	case history.Delete:
		return true, ""
	case history.CompareAndSet:
		matches = op.Expect == state && state != ""
	case history.PutIfAbsent:
		matches = state == ""
	}
	switch {
	case op.Code == check.CompareFailed:
		return !matches, state
	case matches:
		return true, op.Argument
	}
	return op.Outcome == history.Unknown, state
}

// The Register checker drops some writes with unknown outcomes, and assigns an end time to others.
// Those optimizations never change the verdict.
func TestRegisterCheckerAgreesWithExhaustiveSearch(t *testing.T) {
	count := map[bool]int{}
	for seed := range uint64(slow.Cases(t, 3000)) {
		w := newSimulator(seed)
		w.failed, w.attempts, w.unknown = 0, false, 0.3
		registerRun(w, 3+w.IntN(7))
		for range w.IntN(4) {
			perturbRegister(w)
		}
		want := porcupineAccepts(w.ops, registerStep)
		v := registers(w.ops)
		require.Equal(t, want, v.Result != history.Fail, "seed %d: %+v\n%s", seed, v, describe(w.ops))
		count[want]++
	}
	require.Greater(t, count[true], slow.Cases(t, 300))
	require.Greater(t, count[false], slow.Cases(t, 300))
}

// perturbRegister changes a value or a time, which may or may not make the history invalid.
// Afterward, several operations may write the same value.
func perturbRegister(w *simulator) {
	op, other := &w.ops[w.IntN(len(w.ops))], &w.ops[w.IntN(len(w.ops))]
	switch {
	case w.chance(0.4) || other.Argument == "" || op.Kind == history.Delete:
		perturb(w)
	case op.Kind == history.Get:
		op.Answer, op.Absent = other.Argument, false
	case w.chance(0.5):
		op.Argument = other.Argument
	case op.Kind == history.CompareAndSet:
		op.Expect = other.Argument
	}
}
