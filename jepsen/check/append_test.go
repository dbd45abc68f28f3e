package check_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// These helpers build histories by hand. Only the relative order of the times matters.

func appended(id uint64, element string, number, start, end int64) history.Operation {
	return history.Operation{ID: id, Client: 1, Sequence: id, Kind: history.Append, Key: "k", Argument: element,
		Outcome: history.Applied, Number: number, Start: start, End: end}
}

func listed(id uint64, list string, start, end int64) history.Operation {
	return history.Operation{ID: id, Kind: history.List, Key: "k", Answer: list, Absent: list == "",
		Outcome: history.Applied, Start: start, End: end}
}

func with(op history.Operation, changes ...func(*history.Operation)) history.Operation {
	for _, change := range changes {
		change(&op)
	}
	return op
}

func unknown(op *history.Operation) { op.Outcome, op.End, op.Number = history.Unknown, 0, 0 }

func failed(op *history.Operation) { op.Outcome, op.Number = history.Failed, 0 }

func serializable(op *history.Operation) { op.Consistency = "serializable" }

// kinds returns the distinct kinds of violations in a verdict, sorted.
func kinds(v history.CheckerReport) (all []string) {
	for _, violation := range v.Violations {
		all = append(all, violation.Kind)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// historyCase is a handwritten history and the exact kinds of violations that a checker must find
// in it.
type historyCase struct {
	name   string
	ops    []history.Operation
	kinds  []string
	result history.Result
}

func runCases(t *testing.T, cases []historyCase, check func([]history.Operation) history.CheckerReport) {
	t.Helper()
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			v := check(c.ops)
			require.Equal(t, c.kinds, kinds(v), "%+v", v)
			want := c.result
			if want == "" {
				want = history.Pass
			}
			if len(c.kinds) > 0 {
				want = history.Fail
			}
			require.Equal(t, want, v.Result, "%+v", v)
		})
	}
}

// The Append checker detects each kind of violation of G1 and G2 and reports it under the right
// name.
func TestAppendCheckerDetectsViolations(t *testing.T) {
	a, b := appended(1, "a", 1, 10, 20), appended(2, "b", 2, 30, 40)
	runCases(t, []historyCase{
		{name: "correct", ops: []history.Operation{a, b, listed(3, "a,b", 50, 60)}},
		{name: "empty", ops: nil},
		{name: "unknown append was applied", ops: []history.Operation{with(a, unknown), b, listed(3, "a,b", 50, 60)}},
		{name: "unknown append was not applied", ops: []history.Operation{with(a, unknown), appended(2, "b", 1, 30, 40), listed(3, "b", 50, 60)}},
		{name: "unknown append applied after the final read", ops: []history.Operation{with(a, unknown), listed(3, "", 50, 60), with(listed(4, "a", 55, 70), serializable)}},
		{name: "stale serializable read", ops: []history.Operation{a, b, with(listed(3, "", 50, 60), serializable), listed(4, "a,b", 50, 60)}},
		{name: "stored response gone", ops: []history.Operation{appended(1, "a", 0, 10, 20), listed(3, "a", 50, 60)}},
		{name: "no final read", ops: []history.Operation{a, b, listed(3, "a,b", 39, 60)}, result: history.Undecided},
		{name: "read starts exactly when the last append ends", ops: []history.Operation{a, listed(3, "a", 20, 60)}, result: history.Undecided},
		{name: "same element appended by two requests", ops: []history.Operation{a, appended(2, "a", 2, 30, 40), listed(3, "a", 50, 60)}, result: history.Undecided},
		{name: "duplicate effect", kinds: []string{check.DuplicateEffect}, ops: []history.Operation{a, b, listed(3, "a,b,a", 50, 60)}},
		{name: "duplicate effect in one read", kinds: []string{check.DuplicateEffect}, ops: []history.Operation{a, b, listed(3, "a,a", 50, 60), listed(4, "a,b", 70, 80)}},
		{name: "lost", kinds: []string{check.LostWrite}, ops: []history.Operation{a, b, listed(3, "a", 50, 60)}},
		{name: "lost after being read", kinds: []string{check.LostWrite, check.NonPrefixRead}, ops: []history.Operation{appended(2, "b", 1, 1, 2), appended(1, "a", 1, 10, 20), listed(4, "b", 3, 4), listed(3, "a", 50, 60)}},
		{name: "failed but executed", kinds: []string{check.FailedButExecuted}, ops: []history.Operation{a, with(b, failed), listed(3, "a,b", 50, 60)}},
		{name: "failed but seen once", kinds: []string{check.FailedButExecuted}, ops: []history.Operation{a, with(b, failed), listed(3, "b", 5, 6), listed(4, "a", 50, 60)}},
		{name: "never sent", kinds: []string{check.NeverSent}, ops: []history.Operation{a, listed(3, "a,x", 50, 60)}},
		{name: "never sent, seen once", kinds: []string{check.NeverSent}, ops: []history.Operation{a, listed(2, "x", 1, 5), listed(3, "a", 50, 60)}},
		{name: "element of another key", kinds: []string{check.NeverSent}, ops: []history.Operation{a, listed(3, "a,b", 50, 60), with(b, func(op *history.Operation) { op.Key = "other" }), with(listed(4, "", 35, 60), func(op *history.Operation) { op.Key = "other" })}},
		{name: "wrong response", kinds: []string{check.WrongResponse}, ops: []history.Operation{a, appended(2, "b", 3, 30, 40), listed(3, "a,b", 50, 60)}},
		{name: "wrong response to one attempt", kinds: []string{check.WrongResponse}, ops: []history.Operation{with(a, func(op *history.Operation) {
			op.Attempts = []history.Attempt{{Outcome: history.Applied, Number: 1, End: 20}, {Outcome: history.Applied, Number: 2, End: 25}}
		}), listed(3, "a", 50, 60)}},
		{name: "stale read", kinds: []string{check.StaleRead}, ops: []history.Operation{a, b, listed(3, "a", 41, 45), listed(4, "a,b", 50, 60)}},
		{name: "read regresses", kinds: []string{check.StaleRead}, ops: []history.Operation{with(a, unknown), listed(2, "a", 20, 30), listed(3, "", 31, 35), listed(4, "a", 50, 60)}},
		{name: "read before sent", kinds: []string{check.ReadBeforeSent}, ops: []history.Operation{a, listed(3, "a", 1, 9), listed(4, "a", 50, 60)}},
		{name: "non-prefix read", kinds: []string{check.NonPrefixRead}, ops: []history.Operation{appended(1, "a", 1, 10, 45), appended(2, "b", 2, 10, 45), listed(3, "b", 41, 45), listed(4, "a,b", 50, 60)}},
		{name: "non-prefix serializable read", kinds: []string{check.NonPrefixRead}, ops: []history.Operation{a, b, with(listed(3, "b", 50, 55), serializable), listed(4, "a,b", 50, 60)}},
		{name: "order", kinds: []string{check.Order}, ops: []history.Operation{appended(1, "a", 2, 10, 20), appended(2, "b", 1, 30, 40), listed(3, "b,a", 50, 60)}},
		{name: "stale read after an earlier attempt was acknowledged", kinds: []string{check.StaleRead}, ops: []history.Operation{with(appended(1, "a", 1, 10, 40), func(op *history.Operation) {
			op.Attempts = []history.Attempt{{Outcome: history.Applied, Number: 1, Start: 10, End: 20}}
		}), listed(2, "", 25, 30), listed(3, "a", 50, 60)}},
	}, check.Append)
}

// All attempts of one request count as a single append, which has taken effect by the time the
// first response arrives.
func TestAppendCheckerMergesAttemptsOfOneRequest(t *testing.T) {
	one, two := appended(1, "a", 1, 30, 40), with(appended(2, "a", 1, 10, 20), func(op *history.Operation) { op.Sequence = 1 })
	require.Equal(t, history.Pass, check.Append([]history.Operation{one, two, listed(3, "a", 50, 60)}).Result)
	v := check.Append([]history.Operation{one, with(two, unknown), listed(3, "a", 15, 20), listed(4, "a", 50, 60)})
	require.Equal(t, history.Pass, v.Result, "%+v", v)
	v = check.Append([]history.Operation{with(two, unknown), one, listed(4, "", 50, 60)})
	require.Equal(t, []string{check.LostWrite}, kinds(v), "the attempt that got a response determines the outcome")
	v = check.Append([]history.Operation{one, two, listed(3, "", 25, 28), listed(4, "a", 50, 60)})
	require.Equal(t, []string{check.StaleRead}, kinds(v))
}

// Histories generated by a correct sequential model never produce a violation.
func TestAppendCheckerAcceptsRandomValidHistories(t *testing.T) {
	for seed := range uint64(slow.Cases(t, 2000)) {
		v := check.Append(listRun(newSimulator(seed), 60, 3))
		require.Equal(t, history.Pass, v.Result, "seed %d: %+v", seed, v)
	}
}

// listMutations holds functions that corrupt a valid history of one list. Each returns the expected
// violation kind, or "" if the history has nothing suitable to corrupt.
var listMutations = map[string]func(w *simulator) (kind string){
	"change a response": func(w *simulator) string {
		op := pick(w, func(op *history.Operation) bool { return op.Kind == history.Append && op.Number > 0 })
		if op == nil {
			return ""
		}
		op.Number, op.Attempts = op.Number+1, nil
		return check.WrongResponse
	},
	"remove an append": func(w *simulator) string {
		op := pick(w, func(op *history.Operation) bool { return op.Kind == history.Append && w.effectTime[op.ID] > 0 })
		if op == nil {
			return ""
		}
		id := op.ID
		w.ops = slices.DeleteFunc(w.ops, func(op history.Operation) bool { return op.ID == id })
		return check.NeverSent
	},
	"mark an append as failed": func(w *simulator) string {
		op := pick(w, func(op *history.Operation) bool { return op.Kind == history.Append && w.effectTime[op.ID] > 0 })
		if op == nil {
			return ""
		}
		op.Outcome = history.Failed
		return check.FailedButExecuted
	},
	"swap in the final list": func(w *simulator) string {
		final := w.finalRead()
		elements := strings.Split(final.Answer, ",")
		if len(elements) < 2 {
			return ""
		}
		i := w.IntN(len(elements) - 1)
		if !w.acknowledged(elements[i]) {
			return ""
		}
		elements[i], elements[i+1] = elements[i+1], elements[i]
		final.Answer = strings.Join(elements, ",")
		return "any"
	},
	"truncate the final read": func(w *simulator) string {
		final := w.finalRead()
		i := strings.LastIndexByte(final.Answer, ',')
		last := final.Answer[i+1:]
		if i < 0 || !w.acknowledged(last) {
			return ""
		}
		final.Answer = final.Answer[:i]
		return "any"
	},
	"move an append to the end": func(w *simulator) string {
		return w.delay(history.Append)
	},
}

// acknowledged reports whether the append of element was acknowledged.
func (w *simulator) acknowledged(element string) bool {
	return slices.ContainsFunc(w.ops, func(op history.Operation) bool {
		return op.Argument == element && op.Outcome == history.Applied
	})
}

// pick returns a random operation that satisfies the given predicate, or nil if there is none.
func pick(w *simulator, ok func(*history.Operation) bool) *history.Operation {
	for _, i := range w.Perm(len(w.ops)) {
		if ok(&w.ops[i]) {
			return &w.ops[i]
		}
	}
	return nil
}

// finalRead returns the read that began last.
func (w *simulator) finalRead() *history.Operation {
	last := &w.ops[0]
	for i := range w.ops {
		if !w.ops[i].Kind.Writes() && w.ops[i].Start > last.Start {
			last = &w.ops[i]
		}
	}
	return last
}

// delay corrupts the history by moving an acknowledged write in time. The moved write starts after
// the end of another write, even though the other write took effect later.
func (w *simulator) delay(kind history.Kind) string {
	acknowledged := func(op *history.Operation) bool { return op.Kind == kind && op.Outcome == history.Applied }
	early := pick(w, acknowledged)
	if early == nil {
		return ""
	}
	late := pick(w, func(op *history.Operation) bool {
		return acknowledged(op) && w.effectTime[op.ID] > w.effectTime[early.ID]
	})
	if late == nil {
		return ""
	}
	early.Start, early.End, early.Attempts = late.End+1, late.End+2, nil
	return "any"
}

// The Append checker detects a corrupted history regardless of the random operations around the
// corruption.
func TestAppendCheckerDetectsRandomMutations(t *testing.T) {
	for name, mutate := range listMutations {
		t.Run(name, func(t *testing.T) {
			found := 0
			for seed := range uint64(slow.Cases(t, 500)) {
				w := newSimulator(seed)
				listRun(w, 20, 1)
				kind := mutate(w)
				if kind == "" {
					continue
				}
				found++
				v := check.Append(w.ops)
				require.Equal(t, history.Fail, v.Result, "seed %d", seed)
				if kind != "any" {
					require.Contains(t, kinds(v), kind, "seed %d: %+v", seed, v)
				}
			}
			require.Greater(t, found, slow.Cases(t, 300))
		})
	}
}

// The Append checker detects violations of G1 and G2 when the state itself is wrong and all
// responses are consistent with that state.
func TestAppendCheckerDetectsDuplicatedAndLostWrites(t *testing.T) {
	for name, kind := range map[string]string{"twice": check.DuplicateEffect, "forgets": check.LostWrite} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(slow.Cases(t, 500)) {
				w := newSimulator(seed)
				done := false
				once := func(op *history.Operation) bool {
					hit := !done && op.Outcome == history.Applied && w.chance(0.2)
					done = done || hit
					return hit
				}
				if name == "twice" {
					w.applyTwice = once
				} else {
					w.loseWrite = once
				}
				v := check.Append(listRun(w, 30, 1))
				if done {
					require.Contains(t, kinds(v), kind, "seed %d: %+v", seed, v)
				}
			}
		})
	}
}

// longListHistory returns a history of n appends to lists of limited length, like the harness's
// append workload.
func longListHistory(n int) []history.Operation {
	w := newSimulator(7)
	w.serial = 0
	for i := range n {
		key := "k" + string(rune('a'+i/500%26)) + string(rune('a'+i/500/26))
		w.append(key)
		if i%20 == 0 {
			w.list(key)
		}
		if i%500 == 499 || i == n-1 {
			w.finish(w.list, key)
		}
	}
	return w.ops
}

// Checking the history of a long run takes little CPU time.
func TestAppendCheckerHandlesLongHistoryQuickly(t *testing.T) {
	slow.Test(t)
	ops := longListHistory(50_000)
	start := cpuTime(t)
	require.Equal(t, history.Pass, check.Append(ops).Result)
	require.Less(t, cpuTime(t)-start, 10*time.Second, "the check normally takes about 100 ms")
}

func BenchmarkAppend(b *testing.B) {
	ops := longListHistory(50_000)
	for b.Loop() {
		if v := check.Append(ops); v.Result != history.Pass {
			b.Fatal(v)
		}
	}
}
