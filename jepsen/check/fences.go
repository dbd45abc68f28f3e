package check

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Fences checks that fencing tokens are unique and never decrease. If grant A was acknowledged
// before grant B was requested, B's token must not be lower than A's.
func Fences(ops []history.Operation) history.CheckerReport {
	f := &findings{checker: "fencing tokens"}
	var grants []*history.Operation
	for i := range ops {
		if op := &ops[i]; op.Kind == history.Grant && op.Outcome == history.Applied {
			grants = append(grants, op)
		}
	}
	slices.SortStableFunc(grants, func(a, b *history.Operation) int { return cmp.Compare(b.Number, a.Number) })
	// Among the grants with a higher token, this is the one that was acknowledged first.
	var earliest *history.Operation
	for i, op := range grants {
		switch {
		case i == 0:
		case op.Number == grants[i-1].Number:
			f.add(FenceReused, op.Key, []uint64{op.ID, grants[i-1].ID}, "two grants have token %d", op.Number)
		case earliest.End < op.Start:
			f.add(FenceDecreased, op.Key, []uint64{op.ID, earliest.ID},
				"a grant requested at %v has token %d, but token %d was granted at %v",
				runTime(op.Start), op.Number, earliest.Number, runTime(earliest.End))
		}
		if i == 0 || op.End < earliest.End {
			earliest = op
		}
	}
	f.needAtLeast("grants", len(grants), 2)
	return f.verdict("%d grants", len(grants))
}
