package check

import "github.com/kvonce/kvonce/jepsen/history"

// observed summarizes what the responses for a register reveal about the writes whose outcomes are
// unknown.
type observed struct {
	writers  map[string]int   // number of operations that may have written each value
	seenBy   map[string]int64 // earliest end time of an operation that saw each value
	expected map[string]bool  // values that a compare-and-set may have matched
	// Whether any comparison failed, which shows only that the value differed from the expected
	// value.
	anyCompareFailed bool
}

// valueSeen returns the value that op observed, if any.
func valueSeen(op *history.Operation) (value string, ok bool) {
	if op.Outcome != history.Applied || compareFailed(op) {
		return "", false
	}
	switch op.Kind {
	case history.Get:
		return op.Answer, !op.Absent
	case history.CompareAndSet:
		return op.Expect, true
	}
	return "", false
}

func observe(ops []*history.Operation) observed {
	o := observed{writers: map[string]int{}, seenBy: map[string]int64{}, expected: map[string]bool{}}
	for _, op := range ops {
		if op.Kind.Writes() && op.Outcome != history.Failed && !compareFailed(op) && op.Kind != history.Delete {
			o.writers[op.Argument]++
		}
		if op.Kind == history.CompareAndSet && op.Outcome != history.Failed {
			o.expected[op.Expect] = true
		}
		o.anyCompareFailed = o.anyCompareFailed || compareFailed(op)
		if value, ok := valueSeen(op); ok {
			end, seen := o.seenBy[value]
			if !seen {
				end = forever
			}
			o.seenBy[value] = min(end, op.End)
		}
	}
	return o
}

// droppable reports whether a write with an unknown outcome can be left out of the search. There
// are two conditions. First, no operation saw or may have matched the write's value. Second, no
// comparison failed, because the write could have caused the failure. Under these conditions, an
// order that is valid with the write is also valid without it.
func (o observed) droppable(op *history.Operation) bool {
	_, seen := o.seenBy[op.Argument]
	return op.Kind != history.Delete && !seen && !o.expected[op.Argument] && !o.anyCompareFailed
}

// end returns the time by which a write with an unknown outcome must have taken effect. If no other
// write could have written the same value, the result is the time at which the value was first
// seen. Otherwise there is no such bound, and end returns the value named forever.
func (o observed) end(op *history.Operation) int64 {
	end, seen := o.seenBy[op.Argument]
	if op.Kind == history.Delete || !seen || o.writers[op.Argument] != 1 {
		return forever
	}
	return max(end, op.Start)
}
