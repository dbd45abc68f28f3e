package check

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/kvonce/kvonce/jepsen/history"
)

// registerKinds lists the operations on registers.
var registerKinds = []history.Kind{history.Put, history.Get, history.Delete, history.CompareAndSet, history.PutIfAbsent}

// Register uses Porcupine to check that each register is linearizable: some order of its operations
// must be consistent with real time and explain every response.
//
// The search can take a very long time if many writes have unknown outcomes. The timeout covers all
// keys together. The verdict is undecided if the search for a key does not finish in time, or if a
// key was written but has no final read. Keys under a scanned prefix are left to the Set checker.
// Use VisualizeRegister to inspect a key that failed the check.
func Register(ops []history.Operation, timeout time.Duration) history.CheckerReport {
	f := &findings{checker: "register"}
	deadline := time.Now().Add(timeout)
	keys, groups := byKey(unscanned(ops, merged(ops, registerKinds...)))
	checked := 0
	for _, key := range keys {
		r := newRegister(f, key, groups[key], deadline)
		checked += len(r.calls)
		r.check()
	}
	return f.verdict("%d operations on %d registers", checked, len(keys))
}

// unscanned filters the second list of operations. It keeps the operations whose keys are not under
// any prefix that is scanned in ops.
func unscanned(ops []history.Operation, all []*history.Operation) []*history.Operation {
	prefixes := map[string]bool{}
	for i := range ops {
		if ops[i].Kind == history.Scan {
			prefixes[ops[i].Key] = true
		}
	}
	return slices.DeleteFunc(all, func(op *history.Operation) bool {
		for prefix := range prefixes {
			if strings.HasPrefix(op.Key, prefix) {
				return true
			}
		}
		return false
	})
}

// VisualizeRegister writes Porcupine's HTML visualization of one key to w. It shows the longest
// partial linearization found within the timeout.
func VisualizeRegister(ops []history.Operation, key string, timeout time.Duration, w io.Writer) error {
	_, groups := byKey(merged(ops, registerKinds...))
	r := newRegister(&findings{}, key, groups[key], time.Now())
	if len(r.calls) == 0 {
		return fmt.Errorf("no operation on register %q", key)
	}
	_, info := porcupine.CheckOperationsVerbose(model(), r.operations(r.calls), max(timeout, time.Millisecond))
	return porcupine.Visualize(model(), info, w)
}

// register holds the operations on one key for the Register checker.
type register struct {
	*findings
	key      string
	deadline time.Time
	ops      []*history.Operation
	calls    []call // operations that got a response or may have had an effect
}

func newRegister(f *findings, key string, ops []*history.Operation, deadline time.Time) *register {
	r := &register{findings: f, key: key, deadline: deadline, ops: ops}
	seen := observe(ops)
	for _, op := range ops {
		open := op.Outcome == history.Unknown
		switch {
		case open && !op.Kind.Writes(), op.Outcome == history.Failed && !compareFailed(op), open && seen.droppable(op):
			continue
		case open:
			closed := *op
			closed.End = seen.end(op)
			op = &closed
		}
		r.calls = append(r.calls, call{op, open})
	}
	return r
}

func (r *register) check() {
	if r.checkSources() {
		return
	}
	if finalRead(r.ops) == nil && slices.ContainsFunc(r.ops, func(op *history.Operation) bool { return op.Kind.Writes() }) {
		r.undecided("register %s has no final read", r.key)
	}
	switch r.search(r.calls) {
	case porcupine.Unknown:
		r.undecided("the check timed out for register %s with %d operations", r.key, len(r.calls))
	case porcupine.Illegal:
		r.reportIllegal()
	}
}

// checkSources checks that every value that was read came from a write that did not fail. It
// reports whether it found a violation, in which case the search is unnecessary.
func (r *register) checkSources() (found bool) {
	writers := map[string]*history.Operation{}
	for _, op := range r.ops {
		if w := writers[op.Argument]; op.Kind.Writes() && (w == nil || w.Outcome == history.Failed) {
			writers[op.Argument] = op
		}
	}
	for _, op := range r.ops {
		value, ok := valueSeen(op)
		if !ok {
			continue
		}
		switch w := writers[value]; {
		case w == nil:
			r.add(NeverSent, r.key, []uint64{op.ID}, "%s %d saw %q, which was never written", op.Kind, op.ID, value)
		case w.Outcome == history.Failed:
			r.add(FailedButExecuted, r.key, []uint64{op.ID, w.ID}, "%s %d saw %q of %s %d, which was reported as never executed", op.Kind, op.ID, value, w.Kind, w.ID)
		default:
			continue
		}
		found = true
	}
	return found
}

// reportIllegal records a NotLinearizable violation, naming the operation that caused it if that
// can be determined.
func (r *register) reportIllegal() {
	culprit, ids := r.culprit(), []uint64(nil)
	text := fmt.Sprintf("no sequential order explains the responses of %d operations", len(r.calls))
	if culprit != nil {
		ids = []uint64{culprit.ID}
		text += fmt.Sprintf("; the history is linearizable until %s %d returned at %v", culprit.Kind, culprit.ID, runTime(culprit.End))
	}
	r.add(NotLinearizable, r.key, ids, "%s", text)
}

// culprit returns the first operation, by end time, whose response makes the history
// non-linearizable. It returns nil if the deadline passes first.
func (r *register) culprit() *history.Operation {
	ends := slices.Clone(r.calls)
	ends = slices.DeleteFunc(ends, func(c call) bool { return c.open })
	slices.SortStableFunc(ends, func(a, b call) int { return int(min(max(a.op.End-b.op.End, -1), 1)) })
	// Invariant: the responses in ends[:low] are linearizable, and the responses in ends[:high] are
	// not.
	low, high := 0, len(ends)
	for high-low > 1 {
		middle := (low + high) / 2
		switch r.search(r.until(ends[middle-1].op.End)) {
		case porcupine.Illegal:
			high = middle
		case porcupine.Ok:
			low = middle
		default:
			return nil
		}
	}
	if high == 0 {
		return nil
	}
	return ends[high-1].op
}

// until returns the history as of time t. Writes that were still in flight at t become open calls.
func (r *register) until(t int64) (calls []call) {
	for _, c := range r.calls {
		switch {
		case c.op.Start > t, c.op.End > t && (!c.op.Kind.Writes() || compareFailed(c.op)):
		case c.op.End > t:
			open := *c.op
			open.End = forever
			calls = append(calls, call{&open, true})
		default:
			calls = append(calls, c)
		}
	}
	return calls
}

// search runs Porcupine on the given calls. It stops at r.deadline.
func (r *register) search(calls []call) porcupine.CheckResult {
	remaining := time.Until(r.deadline)
	if remaining <= 0 {
		return porcupine.Unknown
	}
	return porcupine.CheckOperationsTimeout(model(), r.operations(calls), remaining)
}

// operations converts calls to Porcupine operations. Each process becomes one row of the
// visualization.
func (r *register) operations(calls []call) (ops []porcupine.Operation) {
	rows := map[string]int{}
	for _, c := range calls {
		row, known := rows[c.op.Process]
		if !known {
			row = len(rows)
			rows[c.op.Process] = row
		}
		ops = append(ops, porcupine.Operation{ClientId: row, Input: c, Call: c.op.Start, Return: c.op.End})
	}
	return ops
}
