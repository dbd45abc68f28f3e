package check

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// step is an operation and its place in the only order that the responses allow. Write number p has
// place 2p, and a read that saw p writes has place 2p+1. Steps with the same place may occur in any
// order.
type step struct {
	op    *history.Operation
	place int
}

// writePlace and readPlace compute the place of a step.
func writePlace(position int) int { return 2 * position }
func readPlace(length int) int    { return 2*length + 1 }

// value returns the position of a write, or the number of writes that a read saw.
func (s step) value() int64 { return int64(s.place / 2) }

// contradiction is a pair of steps whose order contradicts real time. The early step has the lower
// place, but began after the late step had ended.
type contradiction struct {
	early step // ordered first, but began after the late step had ended
	late  step
}

// findContradictions sorts steps by place and returns the pairs that contradict real time. Going
// from the last place to the first, it compares each step with the earliest-ending step at any
// later place. An empty result means that the order is consistent with real time.
func findContradictions(steps []step) (found []contradiction) {
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.place, b.place) })
	var earliest *step // the earliest-ending step at any later place
	for end := len(steps); end > 0; {
		begin := end - 1
		for begin > 0 && steps[begin-1].place == steps[begin].place {
			begin--
		}
		for _, s := range steps[begin:end] {
			if earliest != nil && earliest.op.End < s.op.Start {
				found = append(found, contradiction{early: s, late: *earliest})
			}
		}
		for i := begin; i < end; i++ {
			if earliest == nil || steps[i].op.End < earliest.op.End {
				earliest = &steps[i]
			}
		}
		end = begin
	}
	slices.Reverse(found)
	return found
}

// kind returns the violation kind for c. The argument is the key's final read.
func (c contradiction) kind(final *history.Operation) string {
	early, late := c.early.op, c.late.op
	switch {
	case early == final && late.Kind.Writes():
		return LostWrite
	case !early.Kind.Writes():
		return StaleRead
	case !late.Kind.Writes():
		return ReadBeforeSent
	}
	return Order
}

// report records c as a violation.
func (c contradiction) report(f *findings, final *history.Operation) {
	early, late := c.early.op, c.late.op
	f.add(c.kind(final), early.Key, []uint64{early.ID, late.ID},
		"%s %d began at %v, after %s %d had ended at %v, but is ordered before it", early.Kind, early.ID, runTime(early.Start), late.Kind, late.ID, runTime(late.End))
}
