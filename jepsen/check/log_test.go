package check_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// appliedAttempt returns an applied attempt, modified by the given function.
func appliedAttempt(change func(*history.Attempt)) history.Attempt {
	a := history.Attempt{Outcome: history.Applied, Answer: "x", Number: 1, Index: 5, Term: 2, Revision: 3, End: 9}
	change(&a)
	return a
}

// requestWithAttempts returns an applied request with one attempt per argument. Each argument
// modifies that attempt's response.
func requestWithAttempts(changes ...func(*history.Attempt)) history.Operation {
	op := history.Operation{ID: 1, Client: 1, Sequence: 1, Kind: history.Append, Key: "k", Outcome: history.Applied,
		Answer: "x", Number: 1, Index: 5, Term: 2, Revision: 3, Start: 1, End: 9}
	for _, change := range changes {
		op.Attempts = append(op.Attempts, appliedAttempt(change))
	}
	return op
}

// The Answers checker detects violations of G3 and G4: no field of a stored response may ever
// change.
func TestResponseCheckerDetectsChangedResponses(t *testing.T) {
	wrong, contradicted := []string{check.WrongResponse}, []string{check.ContradictoryOutcomes}
	same := func(*history.Attempt) {}
	again := func(change func(*history.Operation)) []history.Operation {
		return []history.Operation{requestWithAttempts(), with(requestWithAttempts(), func(op *history.Operation) { op.ID = 2; change(op) })}
	}
	one := func(change func(*history.Attempt)) []history.Operation {
		return []history.Operation{requestWithAttempts(same, change)}
	}
	runCases(t, []historyCase{
		{name: "empty"},
		{name: "same", ops: one(func(a *history.Attempt) { a.Replayed, a.Node = true, "n2" })},
		{name: "attempt with unknown outcome", ops: one(func(a *history.Attempt) { *a = history.Attempt{Outcome: history.Unknown, Code: "TIMEOUT"} })},
		{name: "stored response gone", ops: one(func(a *history.Attempt) { *a = history.Attempt{Outcome: history.Applied, Code: "ANSWER_GONE"} })},
		{name: "same in two operations", ops: again(func(*history.Operation) {})},
		{name: "another sequence", ops: again(func(op *history.Operation) { op.Sequence, op.Index = 2, 6 })},
		{name: "another client", ops: again(func(op *history.Operation) { op.Client, op.Index = 2, 6 })},
		{name: "calls without a client", ops: again(func(op *history.Operation) { op.Client, op.Sequence, op.Index = 0, 0, 6 })},
		{name: "read tried twice", ops: []history.Operation{with(one(func(a *history.Attempt) { a.Answer = "y" })[0], kind(history.List))}},
		{name: "value", kinds: wrong, ops: one(func(a *history.Attempt) { a.Answer = "y" })},
		{name: "number", kinds: wrong, ops: one(func(a *history.Attempt) { a.Number = 2 })},
		{name: "index", kinds: wrong, ops: one(func(a *history.Attempt) { a.Index = 6 })},
		{name: "term", kinds: wrong, ops: one(func(a *history.Attempt) { a.Term = 3 })},
		{name: "revision", kinds: wrong, ops: one(func(a *history.Attempt) { a.Revision = 4 })},
		{name: "index in two operations", kinds: wrong, ops: again(func(op *history.Operation) { op.Index = 6 })},
		{name: "failed attempt", kinds: contradicted, ops: one(func(a *history.Attempt) { a.Outcome = history.Failed })},
		{name: "failed later", kinds: contradicted, ops: again(failed)},
		{name: "applied later", kinds: contradicted, ops: []history.Operation{with(requestWithAttempts(), failed), requestWithAttempts()}},
		{name: "verdict", kinds: contradicted, ops: again(func(op *history.Operation) { failed(op); op.Code = "CLIENT_EXPIRED" })},
	}, check.Answers)
}

// atIndex returns op with the given log index.
func atIndex(op history.Operation, index uint64) history.Operation {
	op.Index = index
	return op
}

// The Indices checker detects log indexes that contradict real time (G5).
func TestIndicesCheckerDetectsViolations(t *testing.T) {
	runCases(t, []historyCase{
		{name: "correct", ops: []history.Operation{atIndex(put(1, "a", 10, 20), 5), atIndex(put(2, "b", 30, 40), 6), atIndex(got(3, "b", 50, 60), 6)}},
		{name: "concurrent in one entry", ops: []history.Operation{atIndex(put(1, "a", 10, 20), 5), atIndex(put(2, "b", 20, 40), 5)}},
		{name: "concurrent in any order", ops: []history.Operation{atIndex(put(1, "a", 10, 30), 6), atIndex(put(2, "b", 20, 40), 5)}},
		{name: "unknown and serializable", ops: []history.Operation{atIndex(put(1, "a", 10, 20), 5), atIndex(with(put(2, "b", 30, 0), unknown), 4), atIndex(with(got(3, "", 30, 40), serializable), 4), atIndex(put(4, "c", 30, 40), 6)}},
		{name: "nothing to compare", ops: []history.Operation{put(1, "a", 10, 20)}, result: history.Undecided},
		{name: "index decreases", kinds: []string{check.IndexOrder}, ops: []history.Operation{atIndex(put(1, "a", 10, 20), 5), atIndex(put(2, "b", 30, 40), 4)}},
		{name: "index twice", kinds: []string{check.IndexOrder}, ops: []history.Operation{atIndex(put(1, "a", 10, 20), 5), atIndex(put(2, "b", 30, 40), 5)}},
		{name: "stale read", kinds: []string{check.StaleRead}, ops: []history.Operation{atIndex(put(1, "a", 10, 20), 5), atIndex(got(2, "", 30, 40), 4)}},
	}, check.Indices)
}

// Histories generated by a correct sequential model pass. They fail once the index of the final
// read is lowered.
func TestIndicesCheckerDetectsStaleReadInRandomHistories(t *testing.T) {
	for seed := range uint64(slow.Cases(t, 500)) {
		w := newSimulator(seed)
		w.index = 100
		listRun(w, 40, 2)
		v := check.Indices(w.ops)
		require.Equal(t, history.Pass, v.Result, "seed %d: %+v", seed, v)
		w.finalRead().Index = 100
		require.Equal(t, []string{check.StaleRead}, kinds(check.Indices(w.ops)), "seed %d", seed)
	}
}
