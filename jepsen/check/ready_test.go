package check_test

import (
	"testing"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

func TestReadyNodeMustHaveAllWritesAcknowledgedBeforeItStarted(t *testing.T) {
	events := []history.Event{{Type: history.Ready, Node: "n2", Index: 7, Since: 50, At: 90}}
	write := func(index uint64, end int64) history.Operation {
		return servedBy("n1", index, put(index, "a", 10, end))
	}
	unacknowledged := write(8, 0)
	unacknowledged.Outcome = history.Unknown
	early := []string{check.ReadyTooEarly}
	runCases(t, []historyCase{
		{name: "caught up", ops: []history.Operation{write(7, 20)}},
		{name: "acknowledged after the start", ops: []history.Operation{write(7, 20), write(8, 60)}},
		{name: "never acknowledged", ops: []history.Operation{unacknowledged}},
		{name: "behind", kinds: early, ops: []history.Operation{write(8, 20)}},
		{name: "acknowledged out of order", kinds: early, ops: []history.Operation{write(8, 20), write(6, 30)}},
	}, func(ops []history.Operation) history.CheckerReport { return check.Ready(ops, events) })
}
