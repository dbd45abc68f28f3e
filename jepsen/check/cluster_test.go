package check_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

const second = int64(time.Second)

func digest(node string, index uint64, sum string) history.Event {
	return history.Event{Type: history.Digest, Node: node, Index: index, Digest: sum}
}

// The Replicas checker detects violations of G6: different digests at the same log index.
func TestReplicasCheckerDetectsDivergedState(t *testing.T) {
	v := check.Replicas([]history.Event{digest("n1", 5, "x"), digest("n2", 5, "x"), digest("n3", 6, "y")})
	require.Equal(t, history.Pass, v.Result)
	v = check.Replicas([]history.Event{digest("n1", 5, "x"), digest("n1", 5, "x"), digest("n3", 6, "y"), {Type: history.Note, Node: "n2", Index: 5}})
	require.Equal(t, history.Undecided, v.Result)
	v = check.Replicas([]history.Event{digest("n1", 5, "x"), digest("n2", 5, "x"), digest("n3", 5, "y")})
	require.Equal(t, []string{check.DivergedState}, kinds(v))
	v = check.Replicas([]history.Event{digest("n1", 5, "x"), digest("n1", 5, "y")})
	require.Equal(t, history.Fail, v.Result, "a node that restarted has another state at the same index")
}

// restores returns n Restored events for a node, at the given interval in nanoseconds.
func restores(node string, n int, interval int64) (events []history.Event) {
	for i := range n {
		events = append(events, history.Event{Type: history.Restored, Node: node, At: int64(i) * interval})
	}
	return events
}

// Restoring 20 snapshots within a minute is a violation. Fewer or slower restores are not.
func TestRestoresCheckerDetectsRestoreLoop(t *testing.T) {
	v := check.Restores(append(restores("n1", 19, second), restores("n2", 19, second)...))
	require.Equal(t, history.Pass, v.Result)
	require.Equal(t, history.Pass, check.Restores(restores("n1", 100, 4*second)).Result)
	require.Equal(t, []string{check.RestoreLoop}, kinds(check.Restores(restores("n1", 20, second))))
}

// The Liveness checker detects a cluster that is unavailable during a window in which it must serve
// requests.
func TestLivenessCheckerDetectsUnavailability(t *testing.T) {
	window := check.Window{Name: "healed", From: 100 * second, To: 130 * second, Recovery: 15 * time.Second, Gap: 5 * time.Second}
	steady := func(from, to int64) (ops []history.Operation) {
		for at := from; at < to; at += 2 {
			ops = append(ops, put(uint64(at), "a", at*second, at*second+1), got(uint64(at+1), "a", at*second, at*second+2))
		}
		return ops
	}
	recovery := check.Window{Name: "healed", From: 100 * second, To: 140 * second, Recovery: 15 * time.Second}
	later := func(op *history.Operation) { op.Start = 116 * second }
	deletes := func(n int, changes ...func(*history.Operation)) (ops []history.Operation) {
		for i := range n {
			ops = append(ops, with(with(put(uint64(i), "", 101*second, 102*second), kind(history.Delete)), changes...))
		}
		return ops
	}
	for name, c := range map[string]struct {
		ops     []history.Operation
		windows []check.Window
		kinds   []string
		result  history.Result
	}{
		"steady":                               {ops: steady(90, 140), windows: []check.Window{window}, result: history.Pass},
		"no time window to check":              {ops: steady(90, 140), result: history.Undecided},
		"nothing tried":                        {ops: steady(90, 100), windows: []check.Window{window}, result: history.Undecided},
		"recovers too late":                    {ops: append(append(steady(80, 100), with(put(1, "a", 101*second, 0), unknown)), steady(117, 140)...), windows: []check.Window{window}, kinds: []string{check.NoRecovery, check.WriteGap}, result: history.Fail},
		"never recovers":                       {ops: []history.Operation{with(put(1, "a", 101*second, 0), unknown), with(got(2, "a", 101*second, 0), unknown)}, windows: []check.Window{window}, kinds: []string{check.NoRecovery, check.WriteGap}, result: history.Fail},
		"one kind never succeeds":              {ops: append(steady(90, 140), deletes(5, unknown)...), windows: []check.Window{window}, kinds: []string{check.NoRecovery}, result: history.Fail},
		"first tried late":                     {ops: steady(116, 140), windows: []check.Window{recovery}, result: history.Pass},
		"first tried late and never succeeds":  {ops: append(steady(90, 140), deletes(5, unknown, later)...), windows: []check.Window{recovery}, kinds: []string{check.NoRecovery}, result: history.Fail},
		"one kind tried too rarely to check":   {ops: append(steady(90, 140), deletes(4, unknown)...), windows: []check.Window{window}, result: history.Pass},
		"one kind succeeds too late":           {ops: append(steady(90, 140), append(deletes(5, unknown), with(put(9, "", 101*second, 120*second), kind(history.Delete)))...), windows: []check.Window{window}, kinds: []string{check.NoRecovery}, result: history.Fail},
		"only serializable reads succeed":      {ops: []history.Operation{put(1, "a", 101*second, 102*second), with(got(2, "a", 101*second, 0), unknown), with(got(2, "a", 101*second, 102*second), serializable)}, windows: []check.Window{{Name: "w", From: 100 * second, Recovery: time.Second * 15}}, kinds: []string{check.NoRecovery}, result: history.Fail},
		"gap":                                  {ops: append(steady(90, 110), steady(120, 140)...), windows: []check.Window{window}, kinds: []string{check.WriteGap}, result: history.Fail},
		"gap at the end":                       {ops: append(steady(90, 122), with(put(1, "a", 123*second, 0), unknown)), windows: []check.Window{window}, kinds: []string{check.WriteGap}, result: history.Fail},
		"no error is allowed":                  {ops: append(steady(90, 140), with(put(1, "a", 101*second, 0), unknown)), windows: []check.Window{{Name: "w", From: 100 * second, NoErrors: true}}, kinds: []string{check.CallerFailed}, result: history.Fail},
		"write fails after the window":         {ops: append(steady(90, 140), with(put(1, "a", 129*second, 131*second), failed)), windows: []check.Window{{Name: "w", From: 100 * second, To: 130 * second, Gap: 5 * time.Second, NoErrors: true}}, result: history.Pass},
		"unknown near the end":                 {ops: append(steady(90, 140), with(put(1, "a", 129*second, 0), unknown)), windows: []check.Window{{Name: "w", From: 100 * second, To: 130 * second, Gap: 5 * time.Second, NoErrors: true}}, kinds: []string{check.CallerFailed}, result: history.Fail},
		"unknown before the end":               {ops: append(steady(90, 140), with(put(1, "a", 124*second, 0), unknown)), windows: []check.Window{{Name: "w", From: 100 * second, To: 130 * second, Gap: 5 * time.Second, NoErrors: true}}, kinds: []string{check.CallerFailed}, result: history.Fail},
		"failed before the end":                {ops: append(steady(90, 140), with(put(1, "a", 128*second, 129*second), failed)), windows: []check.Window{{Name: "w", From: 100 * second, To: 130 * second, Gap: 5 * time.Second, NoErrors: true}}, kinds: []string{check.CallerFailed}, result: history.Fail},
		"window extends to the last operation": {ops: steady(90, 120), windows: []check.Window{{Name: "w", From: 100 * second, Gap: 5 * time.Second}}, result: history.Pass},
	} {
		t.Run(name, func(t *testing.T) {
			v := check.Liveness(c.ops, c.windows)
			require.Equal(t, c.kinds, kinds(v), "%+v", v)
			require.Equal(t, c.result, v.Result, "%+v", v)
		})
	}
}

// eventsWithFault returns the events of a run that has two leaders, a snapshot restore, a process
// exit, and a confirmed fault that leaves a quorum available.
func eventsWithFault() []history.Event {
	return []history.Event{
		{At: 1, Type: history.Leader, Node: "n1", Term: 1},
		{At: 2, Type: history.Leader, Node: "n1", Term: 1},
		{At: 10 * second, Type: history.FaultInjected, Fault: "cut", Quorum: true},
		{At: 11 * second, Type: history.FaultConfirmed, Fault: "cut"},
		{At: 12 * second, Type: history.Leader, Node: "n2", Term: 2},
		{At: 13 * second, Type: history.Exited, Node: "n1"},
		{At: 20 * second, Type: history.FaultHealed, Fault: "cut"},
		{At: 21 * second, Type: history.Restored, Node: "n1"},
	}
}

// A run without the expected activity is undecided, and the verdict states what is missing.
func TestVacuousRunCheckerReportsMissingActivity(t *testing.T) {
	inside := with(put(1, "a", 12*second, 13*second), func(op *history.Operation) {
		op.Attempts = []history.Attempt{{Outcome: history.Applied, Replayed: true, End: 13 * second}}
	})
	ops := []history.Operation{inside, with(put(2, "a", 14*second, 0), unknown)}
	all := check.Expect{Applied: map[history.Kind]int{history.Put: 1}, LeaderChanges: 1, Replayed: 1, Restores: 1, Kills: 1, FaultWindows: true}
	require.Equal(t, history.Pass, check.Vacuous(ops, eventsWithFault(), all).Result)
	require.Equal(t, history.Pass, check.Vacuous(nil, nil, check.Expect{}).Result)

	short := eventsWithFault()
	short[6].At = 12 * second
	through := put(1, "a", 10*second, 13*second)
	require.Equal(t, history.Pass, check.Vacuous([]history.Operation{through}, short, check.Expect{FaultWindows: true}).Result)
	var shortFaults []history.Event // five faults of 1 s each
	for i := range int64(5) {
		shortFaults = append(shortFaults, history.Event{At: 10 * i * second, Type: history.FaultInjected, Fault: "cut", Quorum: true},
			history.Event{At: 10*i*second + 1, Type: history.FaultConfirmed, Fault: "cut"}, history.Event{At: (10*i + 1) * second, Type: history.FaultHealed, Fault: "cut"})
	}
	longPut := []history.Operation{put(1, "a", 0, 50*second)}
	during := append(longPut, put(2, "a", 20*second+2, 20*second+3))
	require.Equal(t, history.Pass, check.Vacuous(during, shortFaults, check.Expect{FaultWindows: true}).Result)

	noQuorum := eventsWithFault()
	noQuorum[2].Quorum = false
	require.Equal(t, history.Pass, check.Vacuous(nil, noQuorum, check.Expect{FaultWindows: true}).Result, "without a quorum nothing is expected")
	confirmedTwice := append(eventsWithFault(), history.Event{At: 15 * second, Type: history.FaultConfirmed, Fault: "cut"})
	require.Equal(t, history.Pass, check.Vacuous(ops, confirmedTwice, check.Expect{FaultWindows: true}).Result, "a fault lasts from its first confirmation")

	before := []history.Operation{put(1, "a", 10*second, 12*second)}
	unconfirmed := append(eventsWithFault()[:3:3], eventsWithFault()[4:]...)
	unhealed := append(eventsWithFault()[:6:6], history.Event{At: 30 * second, Type: history.Note})
	for text, v := range map[string]history.CheckerReport{
		"1 applied put, expected at least 2":           check.Vacuous(ops, nil, check.Expect{Applied: map[history.Kind]int{history.Put: 2}}),
		"0 applied transfer, expected at least 1":      check.Vacuous([]history.Operation{denied(1, 1, 1, "a>b:7")}, nil, check.Expect{Applied: map[history.Kind]int{history.Transfer: 1}}),
		"1 leader changes, expected at least 2":        check.Vacuous(ops, eventsWithFault(), check.Expect{LeaderChanges: 2}),
		"0 replayed responses, expected at least 1":    check.Vacuous(ops[1:], eventsWithFault(), check.Expect{Replayed: 1}),
		"1 restores, expected at least 2":              check.Vacuous(ops, eventsWithFault(), check.Expect{Restores: 2}),
		"1 exits, expected at least 2":                 check.Vacuous(ops, eventsWithFault(), check.Expect{Kills: 2}),
		"no fault was injected":                        check.Vacuous(ops, nil, check.Expect{FaultWindows: true}),
		"fault cut was not confirmed":                  check.Vacuous(ops, unconfirmed, check.Expect{FaultWindows: true}),
		"nothing was applied during":                   check.Vacuous(ops[1:], eventsWithFault(), check.Expect{FaultWindows: true}),
		"applied during fault cut from 11.000 s to 12": check.Vacuous([]history.Operation{put(1, "a", 1, 2)}, short, check.Expect{FaultWindows: true}),
		"during any of the short faults":               check.Vacuous(longPut, shortFaults, check.Expect{FaultWindows: true}),
		"applied during fault cut":                     check.Vacuous(before, eventsWithFault(), check.Expect{FaultWindows: true}),
		"during fault cut from 11.000 s":               check.Vacuous(ops[1:], unhealed, check.Expect{FaultWindows: true}),
	} {
		require.Equal(t, history.Undecided, v.Result, text)
		require.Contains(t, v.Text, text)
	}
}

// A verdict stores at most 50 violations, to stay readable, but its text counts all of them.
func TestVerdictLimitsStoredViolationsButCountsAllOfThem(t *testing.T) {
	var samples []history.Event
	for range 160 {
		samples = append(samples, digest("n1", 1, "x"), digest("n2", 1, "y"))
	}
	v := check.Replicas(samples)
	require.Len(t, v.Violations, 50)
	require.Contains(t, v.Text, "160 violations")
}
