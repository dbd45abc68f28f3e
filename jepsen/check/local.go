package check

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Local checks that a node's state never goes backward during the lifetime of one process. A local
// read may be stale, but must not be older than any response that the same node sent before the
// read began.
func Local(ops []history.Operation, events []history.Event) history.CheckerReport {
	f := &findings{checker: "local reads"}
	byNode := map[string][]*history.Operation{}
	reads := 0
	for i := range ops {
		op := &ops[i]
		if op.Outcome != history.Applied || op.Index == 0 || op.Node == "" {
			continue
		}
		byNode[op.Node] = append(byNode[op.Node], op)
		reads += boolToInt(isLocalRead(op))
	}
	for node, nodeOps := range byNode {
		f.checkLocalReads(nodeOps, restartTimes(events, node))
	}
	return f.verdict("%d local reads", reads)
}

// isLocalRead reports whether op is a read served from one node's own state, which may be stale.
func isLocalRead(op *history.Operation) bool { return !op.Kind.Writes() && !linearizable(op) }

// restartTimes returns the times at which a node's process exited or started.
func restartTimes(events []history.Event, node string) (times []int64) {
	for _, e := range events {
		if e.Node == node && (e.Type == history.Exited || e.Type == history.Started) {
			times = append(times, e.At)
		}
	}
	return times
}

// checkLocalReads compares the index of each local read on a node with the highest index that the
// same process had returned earlier. Operations that overlap a process exit or start are ignored.
func (f *findings) checkLocalReads(ops []*history.Operation, restarts []int64) {
	slices.Sort(restarts)
	incarnation := func(at int64) int { n, _ := slices.BinarySearch(restarts, at); return n }
	ops = slices.DeleteFunc(ops, func(op *history.Operation) bool { return incarnation(op.Start) != incarnation(op.End) })
	ended := slices.Clone(ops)
	slices.SortStableFunc(ops, func(a, b *history.Operation) int { return cmp.Compare(a.Start, b.Start) })
	slices.SortStableFunc(ended, func(a, b *history.Operation) int { return cmp.Compare(a.End, b.End) })
	var highest *history.Operation
	for _, op := range ops {
		for ; ended[0].End < op.Start; ended = ended[1:] {
			if before := ended[0]; highest == nil || incarnation(before.End) > incarnation(highest.End) || before.Index > highest.Index {
				highest = before
			}
		}
		if isLocalRead(op) && highest != nil && incarnation(highest.End) == incarnation(op.Start) && op.Index < highest.Index {
			f.add(IndexDecreased, op.Key, []uint64{op.ID, highest.ID}, "%s %d on %s began at %v and saw index %d, after the node had responded with index %d at %v",
				op.Kind, op.ID, op.Node, runTime(op.Start), op.Index, highest.Index, runTime(highest.End))
		}
	}
}
