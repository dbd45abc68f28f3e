package check_test

import (
	"testing"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// servedBy returns a copy of op that records the node that served it and the log index of the
// response.
func servedBy(node string, index uint64, op history.Operation) history.Operation {
	op.Node, op.Index = node, index
	return op
}

// localRead returns a serializable read, which one node serves from its own state.
func localRead(id uint64, from, to int64) history.Operation {
	return with(got(id, "a", from, to), serializable)
}

// It is a violation if a node's state goes backward, but not if the node only lags behind the
// others.
func TestLocalReadCheckerDetectsNodeStateGoingBackward(t *testing.T) {
	restarted := []history.Event{{Type: history.Exited, Node: "n1", At: 45}, {Type: history.Started, Node: "n1", At: 48}}
	back := []string{check.IndexDecreased}
	first := servedBy("n1", 7, localRead(1, 10, 20))
	for name, c := range map[string]struct {
		events []history.Event
		cases  []historyCase
	}{
		"one process": {nil, []historyCase{
			{name: "forward", ops: []history.Operation{first, servedBy("n1", 7, localRead(2, 30, 40)), servedBy("n1", 9, localRead(3, 50, 60))}},
			{name: "another node is behind", ops: []history.Operation{first, servedBy("n2", 5, localRead(2, 30, 40))}},
			{name: "at the same time", ops: []history.Operation{first, servedBy("n1", 5, localRead(2, 15, 40))}},
			{name: "back", kinds: back, ops: []history.Operation{first, servedBy("n1", 6, localRead(2, 30, 40))}},
			{name: "decreases after a write", kinds: back, ops: []history.Operation{servedBy("n1", 7, put(1, "a", 10, 20)), servedBy("n1", 6, localRead(2, 30, 40))}},
			{name: "decreases, then increases", kinds: back, ops: []history.Operation{first, servedBy("n1", 6, localRead(2, 30, 40)), servedBy("n1", 8, localRead(3, 50, 60))}},
		}},
		"two processes": {restarted, []historyCase{
			{name: "the second one begins behind", ops: []history.Operation{first, servedBy("n1", 5, localRead(2, 50, 60))}},
			{name: "the first one regresses", kinds: back, ops: []history.Operation{first, servedBy("n1", 5, localRead(2, 30, 40))}},
			{name: "the second one regresses", kinds: back, ops: []history.Operation{first, servedBy("n1", 5, localRead(2, 50, 60)), servedBy("n1", 4, localRead(3, 70, 80))}},
			{name: "read that overlaps the restart", ops: []history.Operation{first, servedBy("n1", 5, localRead(2, 30, 60))}},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runCases(t, c.cases, func(ops []history.Operation) history.CheckerReport { return check.Local(ops, c.events) })
		})
	}
}
