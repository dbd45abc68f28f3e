package check_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// kills returns the events of a run in which n leaders are killed 10 s apart. The failover argument
// is the time in nanoseconds from each kill until the next leader is seen.
func kills(n int, failover int64) []history.Event {
	nodes := []string{"n1", "n2"}
	events := []history.Event{{Type: history.Leader, Node: "n1", Term: 1, At: second}}
	for i := range n {
		at := int64(i+1) * 10 * second
		events = append(events,
			history.Event{Type: history.FaultInjected, Fault: "kill", At: at},
			history.Event{Type: history.Leader, Node: nodes[(i+1)%2], Term: uint64(i + 2), At: at + failover},
			// The exit may be recorded after the next leader is seen.
			history.Event{Type: history.Exited, Node: nodes[i%2], At: at + second/5})
	}
	return events
}

func TestSuccessionCheckerDetectsSlowFailoverAndDeposedLeaders(t *testing.T) {
	const heartbeat = 4 * time.Second
	deposed := append(kills(4, second/10), history.Event{Type: history.FaultInjected, Fault: "refuse", At: 50 * second},
		history.Event{Type: history.Leader, Node: "n2", Term: 6, At: 51 * second})
	for name, c := range map[string]struct {
		events []history.Event
		result history.Result
		kinds  []string
	}{
		"fast failover":            {kills(4, second/10), history.Pass, nil},
		"one failover by timeout":  {append(kills(4, second/10), kills(5, 5*second)[13:]...), history.Pass, nil},
		"all failovers by timeout": {kills(4, 5*second), history.Fail, []string{check.SlowFailover}},
		"too few":                  {kills(3, second/10), history.Undecided, nil},
		"one term unseen":          {slices.Delete(kills(6, second/10), 11, 12), history.Pass, nil},
		"deposed during a fault":   {deposed, history.Fail, []string{check.Deposed}},
		"deposed without a fault":  {append(kills(4, second/10), history.Event{Type: history.Leader, Node: "n1", Term: 6, At: 49 * second}), history.Fail, []string{check.Deposed}},
	} {
		v := check.Succession(c.events, heartbeat)
		require.Equal(t, c.result, v.Result, "%s: %+v", name, v)
		require.Equal(t, c.kinds, kinds(v), name)
	}
}
