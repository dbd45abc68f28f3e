package check_test

import (
	"bytes"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

func put(id uint64, value string, start, end int64) history.Operation {
	return history.Operation{ID: id, Client: 1, Sequence: id, Process: "p" + strconv.FormatUint(id%3, 10), Kind: history.Put, Key: "r", Argument: value,
		Outcome: history.Applied, Start: start, End: end}
}

func got(id uint64, value string, start, end int64) history.Operation {
	return history.Operation{ID: id, Kind: history.Get, Key: "r", Answer: value, Absent: value == "", Outcome: history.Applied, Start: start, End: end}
}

func cas(id uint64, expect, value string, start, end int64) history.Operation {
	return with(put(id, value, start, end), func(op *history.Operation) { op.Kind, op.Expect = history.CompareAndSet, expect })
}

func kind(k history.Kind) func(*history.Operation) {
	return func(op *history.Operation) { op.Kind = k }
}

func compareFailed(op *history.Operation) { op.Code = check.CompareFailed }

func registers(ops []history.Operation) history.CheckerReport {
	return check.Register(ops, 10*time.Second)
}

// The Register checker detects each kind of violation of G1, G2 and G5 and reports it under the
// right name.
func TestRegisterCheckerDetectsViolations(t *testing.T) {
	a, b := put(1, "a", 10, 20), put(2, "b", 30, 40)
	runCases(t, []historyCase{
		{name: "correct", ops: []history.Operation{got(9, "", 1, 5), a, got(3, "a", 21, 29), b, got(4, "b", 41, 50)}},
		{name: "empty"},
		{name: "unknown put seen", ops: []history.Operation{with(a, unknown), b, got(3, "b", 41, 50), got(4, "a", 51, 60)}},
		{name: "two unknown puts of one value, seen twice", ops: []history.Operation{with(a, unknown), with(put(2, "a", 10, 0), unknown), got(3, "a", 21, 29), put(4, "b", 30, 40), got(5, "b", 41, 50), got(6, "a", 51, 60)}},
		{name: "unknown put matched by an unknown cas", ops: []history.Operation{with(a, unknown), with(cas(2, "a", "c", 10, 0), unknown), got(3, "c", 41, 50)}},
		{name: "unknown put never seen", ops: []history.Operation{with(a, unknown), b, got(3, "b", 41, 50)}},
		{name: "unseen put explains a failed compare", ops: []history.Operation{a, with(put(2, "b", 30, 0), unknown), with(cas(3, "a", "c", 41, 50), compareFailed)}, result: history.Undecided},
		{name: "failed compare with outcome not_applied", ops: []history.Operation{a, with(with(cas(3, "x", "c", 41, 50), failed), compareFailed), got(4, "a", 60, 70)}},
		{name: "cas", ops: []history.Operation{a, cas(3, "a", "c", 41, 50), got(4, "c", 51, 60)}},
		{name: "unknown cas happened", ops: []history.Operation{a, with(cas(3, "a", "c", 41, 0), unknown), got(4, "a", 51, 60), got(5, "c", 61, 70)}},
		{name: "delete", ops: []history.Operation{a, with(put(3, "", 41, 50), kind(history.Delete)), got(4, "", 51, 60)}},
		{name: "put-if-absent", ops: []history.Operation{with(a, kind(history.PutIfAbsent)), with(with(b, kind(history.PutIfAbsent)), compareFailed), got(3, "a", 51, 60)}},
		{name: "failed read", ops: []history.Operation{a, with(got(3, "x", 51, 60), failed), with(got(4, "x", 51, 0), unknown)}, result: history.Undecided},
		{name: "never read", ops: []history.Operation{a, b}, result: history.Undecided},
		{name: "never read after the last put", ops: []history.Operation{a, got(3, "a", 21, 29), b}, result: history.Undecided},
		{name: "scanned key is skipped", ops: []history.Operation{a, with(scanned(3, "r", 21, 29), func(op *history.Operation) { op.Key = "" })}},
		{name: "stale read", kinds: []string{check.NotLinearizable}, ops: []history.Operation{a, b, got(3, "a", 41, 50)}},
		{name: "read regresses", kinds: []string{check.NotLinearizable}, ops: []history.Operation{a, with(put(2, "b", 15, 0), unknown), got(3, "b", 21, 30), got(4, "a", 31, 40)}},
		{name: "read before sent", kinds: []string{check.NotLinearizable}, ops: []history.Operation{got(3, "a", 1, 5), with(a, unknown)}},
		{name: "lost", kinds: []string{check.NotLinearizable}, ops: []history.Operation{a, got(3, "", 41, 50)}},
		{name: "cas without its value", kinds: []string{check.NotLinearizable}, ops: []history.Operation{a, b, cas(3, "a", "c", 41, 50)}},
		{name: "compare failed although the value matched", kinds: []string{check.NotLinearizable}, ops: []history.Operation{a, with(cas(3, "a", "c", 41, 50), compareFailed)}},
		{name: "two put-if-absent calls succeeded", kinds: []string{check.NotLinearizable}, ops: []history.Operation{with(a, kind(history.PutIfAbsent)), with(b, kind(history.PutIfAbsent))}},
		{name: "never sent", kinds: []string{check.NeverSent}, ops: []history.Operation{a, got(3, "x", 41, 50)}},
		{name: "failed but executed", kinds: []string{check.FailedButExecuted}, ops: []history.Operation{a, with(b, failed), got(3, "b", 41, 50)}},
	}, registers)
}

// The violation names the first operation whose response makes the history non-linearizable.
func TestRegisterCheckerReportsFirstInvalidOperation(t *testing.T) {
	v := registers([]history.Operation{put(1, "a", 10, 20), put(2, "b", 30, 40), got(3, "b", 41, 50), got(4, "a", 51, 60), got(5, "b", 61, 70), put(6, "c", 62, 80)})
	require.Len(t, v.Violations, 1)
	require.Equal(t, []uint64{4}, v.Violations[0].Operations)
}

// A search that times out does not count as a pass.
func TestRegisterCheckerIsUndecidedAfterTimeout(t *testing.T) {
	v := check.Register([]history.Operation{put(1, "a", 10, 20)}, 0)
	require.Equal(t, history.Undecided, v.Result)
	require.Contains(t, v.Text, "register r")
}

// VisualizeRegister renders the operations on a key, and returns an error for a key that has no
// operations.
func TestVisualizeRegister(t *testing.T) {
	var page bytes.Buffer
	ops := []history.Operation{put(1, "a", 10, 20), with(cas(7, "a", "z", 11, 0), unknown), put(2, "b", 30, 40), got(3, "a", 41, 50)}
	require.NoError(t, check.VisualizeRegister(ops, "r", time.Second, &page))
	require.Contains(t, page.String(), "get() a")
	require.Error(t, check.VisualizeRegister(ops, "nothing", time.Second, &page))
}

// registerRun generates a history of one register with unique values and a final read.
func registerRun(w *simulator, operations int) []history.Operation {
	value, present := "", false
	for range operations {
		if w.chance(0.4) {
			op := w.begin(history.Get, "r")
			op.Answer, op.Absent = value, !present
			w.record(op)
			continue
		}
		op := w.begin([]history.Kind{history.Put, history.Put, history.CompareAndSet, history.PutIfAbsent, history.Delete}[w.IntN(5)], "r")
		op.Argument = "v" + strconv.FormatUint(op.ID, 10)
		w.compareAndWrite(op, &value, &present)
	}
	w.finish(func(key string) *history.Operation {
		op := w.begin(history.Get, key)
		op.Answer, op.Absent = value, !present
		return w.record(op)
	}, "r")
	return w.ops
}

// compareAndWrite applies one write to the model of the register and records it.
func (w *simulator) compareAndWrite(op history.Operation, value *string, present *bool) {
	matches := true
	switch op.Kind {
	case history.CompareAndSet:
		op.Expect = "v0"
		if w.chance(0.7) {
			op.Expect = *value
		}
		matches = *present && *value == op.Expect
	case history.PutIfAbsent:
		matches = !*present
	}
	w.write(op, func() int64 {
		if matches {
			*value, *present = op.Argument, op.Kind != history.Delete
		}
		if !*present {
			*value = ""
		}
		return 0
	})
	if last := &w.ops[len(w.ops)-1]; !matches && last.Outcome == history.Applied {
		last.Code = check.CompareFailed
	}
}

// Histories generated by a correct sequential model pass. They fail once a read returns a value
// that was overwritten long before.
func TestRegisterCheckerDetectsStaleReadInRandomHistories(t *testing.T) {
	broken := 0
	for seed := range uint64(slow.Cases(t, 1000)) {
		w := newSimulator(seed)
		w.failed = 0
		registerRun(w, 25)
		v := registers(w.ops)
		require.Equal(t, history.Pass, v.Result, "seed %d: %+v\n%s", seed, v, describe(w.ops))
		old := pick(w, func(op *history.Operation) bool { return op.Kind == history.Put && op.Outcome == history.Applied })
		if old == nil {
			continue
		}
		broken++
		w.ops = append(w.ops, put(901, "new", w.now+1000, w.now+1001), got(902, old.Argument, w.now+1002, w.now+1003))
		require.Equal(t, []string{check.NotLinearizable}, kinds(registers(w.ops)), "seed %d\n%s", seed, describe(w.ops))
	}
	require.Greater(t, broken, slow.Cases(t, 800))
}
