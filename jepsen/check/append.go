package check

import (
	"strings"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Append checks lists of unique elements. Each append must take effect once, in an order consistent
// with real time, and every read must return a prefix of that order.
//
// The check is as exact as a linearizability search, but runs in linear time. The longest list that
// was read defines the order, so an append with an unknown outcome is either in that list or
// ignored. If a key has appends but no final read, the verdict is undecided.
func Append(ops []history.Operation) history.CheckerReport {
	f := &findings{checker: "append"}
	keys, groups := byKey(merged(ops, history.Append, history.List))
	appends, reads := 0, 0
	for _, key := range keys {
		l := newList(f, key, groups[key])
		l.check()
		appends += len(l.writes)
		reads += len(l.reads)
	}
	return f.verdict("%d appends and %d reads of %d lists", appends, reads, len(keys))
}

// list holds the operations on one key for the Append checker.
type list struct {
	*findings
	key      string
	writes   map[string]*history.Operation // the append operations, keyed by element
	sent     []*history.Operation          // the same appends, in history order
	reads    []*history.Operation          // reads that got a response
	final    *history.Operation
	order    string         // the longest list that was read
	position map[string]int // 1-based position of each element in the order field
}

// newList separates the operations on a key into appends and reads.
func newList(f *findings, key string, ops []*history.Operation) *list {
	l := &list{findings: f, key: key, writes: map[string]*history.Operation{}, final: finalRead(ops), position: map[string]int{}}
	for _, op := range ops {
		switch {
		case op.Kind == history.List && op.Outcome == history.Applied:
			l.reads = append(l.reads, op)
		case op.Kind != history.Append:
		case l.writes[op.Argument] != nil:
			f.undecided("element %q of %s is appended by two requests", op.Argument, key)
		default:
			l.writes[op.Argument] = op
			l.sent = append(l.sent, op)
		}
	}
	return l
}

func (l *list) check() {
	if l.final == nil && len(l.writes) > 0 {
		l.undecided("%s has no final read", l.key)
	}
	l.order = l.longest()
	l.checkElements()
	steps := l.writeSteps()
	steps = append(steps, l.readSteps()...)
	for _, c := range findContradictions(steps) {
		c.report(l.findings, l.final)
	}
}

// longest returns the longest list that was read and that starts with the list from the final read.
// The result may be the final list itself.
func (l *list) longest() string {
	order := ""
	if l.final != nil {
		order = l.final.Answer
	}
	for _, read := range l.reads {
		if len(read.Answer) > len(order) && isPrefix(order, read.Answer) {
			order = read.Answer
		}
	}
	return order
}

// isPrefix reports whether the first comma-separated list is a prefix of the second.
func isPrefix(short, long string) bool {
	return short == "" || (strings.HasPrefix(long, short) && (len(long) == len(short) || long[len(short)] == ','))
}

// listLength returns the number of elements in a comma-separated list.
func listLength(value string) int {
	if value == "" {
		return 0
	}
	return strings.Count(value, ",") + 1
}

// checkElements checks that each element of l.order occurs once and comes from an append that was
// sent and did not fail.
func (l *list) checkElements() {
	for i, element := range split(l.order) {
		op := l.writes[element]
		switch {
		case op == nil:
			l.add(NeverSent, l.key, nil, "element %q at position %d was never appended", element, i+1)
		case l.position[element] > 0:
			l.add(DuplicateEffect, l.key, []uint64{op.ID}, "element %q appears at positions %d and %d", element, l.position[element], i+1)
			continue
		case op.Outcome == history.Failed:
			l.add(FailedButExecuted, l.key, []uint64{op.ID}, "element %q is at position %d, but append %d was reported as never executed", element, i+1, op.ID)
		}
		l.position[element] = i + 1
	}
}

// writeSteps returns a step for each append that took effect. It also checks that every
// acknowledged append is in the list, and that its response contained the correct position.
func (l *list) writeSteps() (steps []step) {
	for _, op := range l.sent {
		position, found := l.position[op.Argument]
		if found && op.Outcome != history.Failed {
			steps = append(steps, step{op, writePlace(position)})
		}
		if op.Outcome == history.Applied {
			l.checkAcknowledged(op, position)
		}
	}
	return steps
}

// checkAcknowledged checks one acknowledged append. The position is 0 if the element is missing
// from l.order. If the append was applied but its stored response is gone, there is no op.Number to
// compare with the position.
func (l *list) checkAcknowledged(op *history.Operation, position int) {
	if position == 0 {
		l.checkLost(op)
		return
	}
	if op.Number != 0 && op.Number != int64(position) {
		l.add(WrongResponse, l.key, []uint64{op.ID}, "append %d of %q returned position %d, but the element is at %d", op.ID, op.Argument, op.Number, position)
	}
	for _, a := range op.Attempts {
		if a.Outcome == history.Applied && a.Number != 0 && a.Number != int64(position) {
			l.add(WrongResponse, l.key, []uint64{op.ID}, "an attempt of append %d of %q returned position %d, but the element is at %d", op.ID, op.Argument, a.Number, position)
		}
	}
}

// checkLost looks for a read that proves that an acknowledged append was lost. If the key has no
// final read, there may be no such read.
func (l *list) checkLost(op *history.Operation) {
	for _, read := range l.reads {
		if linearizable(read) && read.Start > op.End && isPrefix(read.Answer, l.order) {
			l.add(LostWrite, l.key, []uint64{op.ID, read.ID}, "append %d of %q was acknowledged at %v, but is missing from read %d", op.ID, op.Argument, runTime(op.End), read.ID)
			return
		}
	}
}

// readSteps returns a step for each valid read. A serializable read may be stale, but must still
// return a prefix of l.order.
func (l *list) readSteps() (steps []step) {
	for _, read := range l.reads {
		switch {
		case !isPrefix(read.Answer, l.order):
			l.reportNonPrefix(read)
		case linearizable(read):
			steps = append(steps, step{read, readPlace(listLength(read.Answer))})
		default:
			stale := *read
			stale.Start = 0
			steps = append(steps, step{&stale, readPlace(listLength(read.Answer))})
		}
	}
	return steps
}

// reportNonPrefix records the most specific violation for a read that is not a prefix of l.order.
func (l *list) reportNonPrefix(read *history.Operation) {
	seen := map[string]bool{}
	for i, element := range split(read.Answer) {
		op := l.writes[element]
		switch {
		case op == nil:
			l.add(NeverSent, l.key, []uint64{read.ID}, "read %d has element %q at position %d, which was never appended", read.ID, element, i+1)
			return
		case seen[element]:
			l.add(DuplicateEffect, l.key, []uint64{read.ID, op.ID}, "read %d has a duplicate of element %q at position %d", read.ID, element, i+1)
			return
		case op.Outcome == history.Failed:
			l.add(FailedButExecuted, l.key, []uint64{read.ID, op.ID}, "read %d has element %q of append %d, which was reported as never executed", read.ID, element, op.ID)
			return
		}
		seen[element] = true
	}
	l.add(NonPrefixRead, l.key, []uint64{read.ID}, "read %d of %d elements is not a prefix of the final list of %d", read.ID, listLength(read.Answer), listLength(l.order))
}
