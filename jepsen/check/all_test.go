package check_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// validHistory returns a history that passes all checkers. For each data type, the history has a
// write and a read that observes that write.
func validHistory() ([]history.Operation, []history.Event, check.Basis) {
	ops := []history.Operation{
		appended(1, "a", 1, 10, 20), listed(2, "a", 50, 60),
		incremented(3, 1, 10, 20), counted(4, 1, 50, 60),
		put(5, "a", 10, 20), got(6, "a", 50, 60),
		added(7, "s/a", 10, 20), scanned(8, "s/a", 50, 60),
		balances(10, "a=5,b=5"), moved(11, 10, "a>b:5"), balances(12, "a=0,b=10"),
	}
	for i := range ops {
		if !ops[i].Kind.Writes() {
			ops[i].Index = 1000
		}
	}
	events := []history.Event{digest("n1", 5, "x"), digest("n2", 5, "x")}
	return ops, events, check.Basis{Windows: []check.Window{{Name: "all", Recovery: time.Second}}}
}

// The check.All function passes a history only if the history meets every requirement in its Basis,
// and each kind of write has a read that could reveal an error.
func TestHistoryPassesOnlyIfItHasReadsAndMeetsAllRequirements(t *testing.T) {
	ops, events, basis := validHistory()
	require.Equal(t, history.Pass, history.Worst(check.All(ops, events, basis)), "%+v", check.All(ops, events, basis))
	for _, kind := range []history.Kind{history.List, history.Count, history.Get, history.Scan, history.Balances} {
		unread := slices.DeleteFunc(slices.Clone(ops), func(op history.Operation) bool { return op.Kind == kind })
		require.Equal(t, history.Undecided, history.Worst(check.All(unread, events, basis)), "without any %s", kind)
	}
	require.Equal(t, history.Undecided, history.Worst(check.All(ops, events, check.Basis{})), "without windows")
	for want, change := range map[history.Result]func(*check.Basis){
		history.Undecided: func(b *check.Basis) { b.Expect.Kills = 1 },
		history.Fail:      func(b *check.Basis) { b.ProcessFailures = []string{"n1: panic: oh"} },
	} {
		changed := basis
		change(&changed)
		require.Equal(t, want, history.Worst(check.All(ops, events, changed)))
	}
}

// The verdict text claims "no panic" only if no process failed.
func TestProcessesCheckerMentionsFailuresInVerdictText(t *testing.T) {
	require.Contains(t, check.Processes(nil).Text, "no panic")
	v := check.Processes([]string{"n1: panic: oh"})
	require.Equal(t, history.Fail, v.Result)
	require.Equal(t, "n1: panic: oh", v.Violations[0].Text)
	require.NotContains(t, v.Text, "no panic")
}

func TestFullCheckCoversReadinessAndFencingTokens(t *testing.T) {
	ops, events, basis := validHistory()
	decreasing := slices.Concat(ops, grants([3]int64{2, 10, 20}, [3]int64{1, 30, 40}))
	require.Equal(t, history.Fail, history.Worst(check.All(decreasing, events, basis)))
	ops[0].Index = 1
	require.Equal(t, history.Pass, history.Worst(check.All(ops, events, basis)))
	events = append(events, history.Event{Type: history.Ready, Node: "n1", Since: 100})
	require.Equal(t, history.Fail, history.Worst(check.All(ops, events, basis)))
}

func TestDigestsAreComparedWithinOneCluster(t *testing.T) {
	events := []history.Event{digest("n1", 5, "x"), digest("n2", 5, "x"), digest("n1", 5, "y")}
	require.Equal(t, history.Fail, check.Replicas(events).Result)
	events[2].Cluster = "restored"
	require.Equal(t, history.Pass, check.Replicas(events).Result)
}
