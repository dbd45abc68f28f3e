package report_test

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/report"
)

const second = int64(time.Second)

// sample returns a 25 s run with three faults: a leader is killed, a leader is paused, and a leader
// is partitioned.
func sample() *report.Run {
	r := &report.Run{
		Name: "2026-03-04T05-06-07-seed18446744073709551615", Scenario: "kill the leader, pause it, cut it off", Seed: 1<<64 - 1,
		Backend: "netns", Nodes: []string{"n1", "n2", "n3"}, Started: time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), Seconds: 25.4,
		Command: "go run ./cmd/jepsen run -scenario kill-leader -seed 18446744073709551615 -backend netns -seconds 25",
		Commit:  "0123456789abcdef0123456789abcdef01234567", Machine: "linux/amd64, 2 cores, 8 GiB",
		Verdicts: []history.CheckerReport{
			{Checker: "exactly-once", Result: history.Pass, Text: "2,411 appends; each was applied at most once."},
			{Checker: "linearizable", Result: history.Pass, Text: "8 keys, 3,012 operations."},
			{Checker: "lost writes on power cut", Result: history.Skipped, Text: "FUSE is missing."},
		},
		Events: events(),
	}
	r.Operations = operations(r.Seconds)
	return r
}

func events() []history.Event {
	at := func(seconds float64) int64 { return int64(seconds * float64(second)) }
	return []history.Event{
		{At: at(0.1), Type: history.Started, Node: "n1"}, {At: at(0.2), Type: history.Started, Node: "n2"}, {At: at(0.3), Type: history.Started, Node: "n3"},
		{At: at(1), Type: history.Leader, Node: "n1", Term: 2},
		{At: at(5), Type: history.FaultInjected, Fault: "kill9 leader", Node: "n1", Quorum: true},
		{At: at(5.1), Type: history.FaultConfirmed, Fault: "kill9 leader", Node: "n1"}, {At: at(5.1), Type: history.Exited, Node: "n1", Text: "-1"},
		{At: at(5.9), Type: history.Leader, Node: "n2", Term: 3},
		{At: at(8), Type: history.FaultHealed, Fault: "kill9 leader", Node: "n1"}, {At: at(8.1), Type: history.Started, Node: "n1"},
		{At: at(8.8), Type: history.Restored, Node: "n1", Index: 812},
		{At: at(11), Type: history.FaultInjected, Fault: "pause leader", Node: "n2", Quorum: true},
		{At: at(11.3), Type: history.FaultConfirmed, Fault: "pause leader", Node: "n2"},
		{At: at(12), Type: history.Leader, Node: "n3", Term: 4},
		{At: at(13.5), Type: history.FaultHealed, Fault: "pause leader", Node: "n2"},
		{At: at(16), Type: history.FaultInjected, Fault: "isolate-one-way-in", Node: "n3", Text: "drops inbound traffic"},
		{At: at(17.2), Type: history.FaultConfirmed, Fault: "isolate-one-way-in", Node: "n3"},
		{At: at(17.4), Type: history.Leader, Node: "n1", Term: 6},
		{At: at(21), Type: history.FaultInjected, Fault: "disk full", Node: "n2"},
		{At: at(22), Type: history.Note, Text: "waiting for equal applied indexes"},
		{At: at(24.9), Type: history.Digest, Node: "n1", Index: 2411, Digest: "5f1c"},
	}
}

// operations returns client operations whose failures coincide with the faults in events.
func operations(seconds float64) (all []history.Operation) {
	random := rand.New(rand.NewPCG(1, 2))
	for at := 1.0; at < seconds-0.5; at += 0.008 {
		took := int64((0.002 + random.ExpFloat64()*0.003) * float64(second))
		op := history.Operation{
			ID: uint64(len(all) + 1), Process: fmt.Sprintf("w%d", len(all)%8), Client: 7, Sequence: uint64(len(all) + 1), Kind: history.Append,
			Key: fmt.Sprintf("k%d", len(all)%8), Argument: fmt.Sprintf("7.%d", len(all)), Outcome: history.Applied, Number: int64(len(all)/8 + 1),
			Index: uint64(len(all) + 3), Term: 2, Node: "n1", Start: int64(at * float64(second)),
		}
		op.End = op.Start + took
		if troubled := (at > 5 && at < 6) || (at > 11 && at < 12) || (at > 16.5 && at < 17.5); troubled && random.IntN(3) > 0 {
			op.Outcome, op.Code, op.End = history.Unknown, "deadline", op.Start+second
			op.Number, op.Index = 0, 0
			if random.IntN(3) == 0 {
				op.Outcome, op.Code = history.Failed, "no_leader"
			}
		}
		all = append(all, op)
	}
	return all
}

// broken returns the sample run with violations added.
func broken() *report.Run {
	r := sample()
	r.Operations[500].Attempts = []history.Attempt{
		{Node: "n1", Outcome: history.Unknown, Code: "deadline", Start: r.Operations[500].Start, End: r.Operations[500].Start + second},
		{Node: "n2", Outcome: history.Applied, Number: 63, Index: 900, Term: 3, Start: r.Operations[500].Start + second, End: r.Operations[500].Start + second + second/50},
	}
	r.Verdicts[0] = history.CheckerReport{
		Checker: "exactly-once", Result: history.Fail, Text: "2,411 appends; two were applied twice.",
		Violations: []history.Violation{
			{Kind: "duplicate effect", Key: "k4", Text: "element 7.500 appears twice in the list", Operations: []uint64{501, 1501}},
			{Kind: "duplicate effect", Key: "k5", Text: "element 7.1501 appears twice in the list", Operations: []uint64{1502, 999999}},
		},
	}
	return r
}
