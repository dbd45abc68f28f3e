package check

import "github.com/kvonce/kvonce/jepsen/history"

// Ready checks that when a node reports ready, it has applied every write that was acknowledged
// before its process started. Later writes may not have reached the node yet.
func Ready(ops []history.Operation, events []history.Event) history.CheckerReport {
	f := &findings{checker: "ready"}
	for _, e := range events {
		if e.Type != history.Ready {
			continue
		}
		if op := lastAcknowledged(ops, e.Since); op != nil && e.Index < op.Index {
			f.add(ReadyTooEarly, op.Key, []uint64{op.ID},
				"%s was ready at %v with index %d, but index %d was acknowledged at %v, before the node started",
				e.Node, runTime(e.At), e.Index, op.Index, runTime(op.End))
		}
	}
	return f.verdict("%d processes became ready", countEvents(events, history.Ready))
}

// lastAcknowledged returns the write with the highest index among the writes that were acknowledged
// before the given time.
func lastAcknowledged(ops []history.Operation, before int64) (highest *history.Operation) {
	for i := range ops {
		op := &ops[i]
		acknowledged := op.Kind.Writes() && op.Outcome == history.Applied && op.End != 0 && op.End < before
		if acknowledged && (highest == nil || op.Index > highest.Index) {
			highest = op
		}
	}
	return highest
}
