package check

import "github.com/kvonce/kvonce/jepsen/history"

// Activity counts what happened in a run.
type Activity struct {
	// Acknowledged is the number of writes that were reported as applied, and Replayed is the number of
	// requests that got a stored response at least once. Neither includes the background workloads.
	Acknowledged, Replayed int
	// Exits is the number of times that a node's process exited, including the LeaderExits.
	Exits, LeaderExits int
}

// Count returns the activity of a run.
func Count(ops []history.Operation, events []history.Event) (a Activity) {
	for i := range ops {
		if op := &ops[i]; !isBackground(*op) {
			a.Acknowledged += boolToInt(op.Kind.Writes() && executed(op) && !compareFailed(op))
			a.Replayed += boolToInt(replayed(op))
		}
	}
	leader := ""
	for _, e := range events {
		switch e.Type {
		case history.Leader:
			leader = e.Node
		case history.Exited:
			if a.Exits++; e.Node == leader {
				a.LeaderExits++
				leader = ""
			}
		}
	}
	return a
}
