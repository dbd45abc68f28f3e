package check

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Indices checks log indexes against real time. An acknowledged write must have a higher index than
// every write that was acknowledged before it began. A linearizable read must have an index at
// least as high as every write that was acknowledged before the read began. Responses without an
// index are ignored.
func Indices(ops []history.Operation) history.CheckerReport {
	f := &findings{checker: "indices"}
	var byStart, writesByEnd []*history.Operation
	reads := 0
	for _, op := range merged(ops) {
		write := op.Kind.Writes() && op.Outcome == history.Applied
		if op.Index == 0 || (!write && !linearizable(op)) {
			continue
		}
		byStart = append(byStart, op)
		if write {
			writesByEnd = append(writesByEnd, op)
		} else {
			reads++
		}
	}
	slices.SortStableFunc(byStart, func(a, b *history.Operation) int { return cmp.Compare(a.Start, b.Start) })
	slices.SortStableFunc(writesByEnd, func(a, b *history.Operation) int { return cmp.Compare(a.End, b.End) })
	f.checkIndexOrder(byStart, writesByEnd)
	if len(byStart) < 2 {
		f.undecided("%d responses with an index", len(byStart))
	}
	return f.verdict("%d writes and %d reads with an index", len(writesByEnd), reads)
}

// checkIndexOrder visits the operations in order of start time. It compares each operation's index
// with the highest index that was acknowledged before the operation began.
func (f *findings) checkIndexOrder(byStart, writesByEnd []*history.Operation) {
	var highest *history.Operation
	for _, op := range byStart {
		for len(writesByEnd) > 0 && writesByEnd[0].End < op.Start {
			if highest == nil || writesByEnd[0].Index > highest.Index {
				highest = writesByEnd[0]
			}
			writesByEnd = writesByEnd[1:]
		}
		switch {
		case highest == nil:
		case op.Kind.Writes() && op.Index <= highest.Index:
			f.add(IndexOrder, op.Key, []uint64{op.ID, highest.ID}, "%s %d began at %v and got index %d, after index %d had been acknowledged at %v", op.Kind, op.ID, runTime(op.Start), op.Index, highest.Index, runTime(highest.End))
		case !op.Kind.Writes() && op.Index < highest.Index:
			f.add(StaleRead, op.Key, []uint64{op.ID, highest.ID}, "%s %d began at %v and saw index %d, after index %d had been acknowledged at %v", op.Kind, op.ID, runTime(op.Start), op.Index, highest.Index, runTime(highest.End))
		}
	}
}
