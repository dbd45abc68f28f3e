package check_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// processed returns a delivery that was executed at the given time, in seconds. The same number is
// also used as the delivery's ID, result and counter value.
func processed(at int64) history.Operation {
	result := strconv.FormatInt(at, 10)
	return history.Operation{ID: uint64(at), Kind: history.Deliver, Consumer: "c", Key: "k", Outcome: history.Applied,
		Argument: result, Answer: result, Number: at, Start: at * 1e9, End: at*1e9 + 1e6}
}

// duplicate returns a delivery that happens at the time "at", in seconds. The delivery receives the
// stored result of an earlier delivery, which was processed at the time "of".
func duplicate(at, of int64) history.Operation {
	op := processed(at)
	op.Duplicate, op.Answer, op.Number = true, processed(of).Answer, of
	return op
}

func withoutResult(at int64) history.Operation {
	op := duplicate(at, 0)
	op.Answer, op.Absent = "", true
	return op
}

func declared(at int64, records, results time.Duration) history.Operation {
	return history.Operation{ID: uint64(at), Kind: history.Declare, Consumer: "c", Outcome: history.Applied,
		Retention: records * time.Second, ResultRetention: results * time.Second, Start: at * 1e9, End: at*1e9 + 1e6}
}

// conclusive returns the history of another consumer, with all the activity that a pass requires.
func conclusive() []history.Operation {
	ops := []history.Operation{declared(1000, 100, 50), processed(1001), withoutResult(1060), processed(1110)}
	for at := range int64(20) {
		ops = append(ops, duplicate(1002+at, 1001))
	}
	for i := range ops {
		ops[i].Consumer = "other"
	}
	return ops
}

func TestRedeliveriesCheckerDetectsViolations(t *testing.T) {
	type ops = []history.Operation
	short, long := declared(1, 20, 10), declared(1, 500, 500)
	lookedNew, wrong := []string{check.TreatedAsNew}, []string{check.WrongResponse}
	lost, resurrected := []string{check.ResultLost}, []string{check.Resurrected}
	noResponse := with(processed(2), unknown)
	runCases(t, []historyCase{
		{name: "full lifecycle",
			ops: ops{short, processed(2), duplicate(5, 2), withoutResult(13), processed(23), duplicate(24, 23)}},
		{name: "kept beyond its retention", ops: ops{short, processed(2), duplicate(99, 2)}},
		{name: "duplicate of a delivery without a response", ops: ops{noResponse, duplicate(5, 2)}},
		{name: "delivery without a response had no effect", ops: ops{noResponse, processed(5)}},
		{name: "shortened", ops: ops{long, processed(2), declared(30, 20, 20), processed(31)}},
		{name: "expired before it was extended", ops: ops{short, processed(2), declared(30, 500, 500), processed(31)}},
		{name: "perhaps shortened", ops: ops{with(short, unknown), declared(2, 500, 500), processed(3), processed(31)}},

		{name: "undeclared", kinds: lookedNew, ops: ops{processed(2), processed(900)}},
		{name: "early", kinds: lookedNew, ops: ops{short, processed(2), processed(21)}},
		{name: "early after reuse", kinds: lookedNew, ops: ops{short, processed(2), processed(23), processed(25)}},
		{name: "extended in time", kinds: lookedNew, ops: ops{short, processed(2), declared(5, 500, 500), processed(31)}},
		{name: "shortened later", kinds: lookedNew, ops: ops{long, processed(2), processed(31), declared(40, 20, 20)}},
		{name: "never shortened", kinds: lookedNew,
			ops: ops{long, processed(2), with(declared(3, 5, 5), failed), processed(31)}},
		{name: "seen only as a duplicate", kinds: lookedNew, ops: ops{noResponse, duplicate(5, 2), processed(6)}},
		{name: "foreign result", kinds: wrong, ops: ops{processed(2), duplicate(5, 3)}},
		{name: "changed result", kinds: wrong,
			ops: ops{processed(2), with(duplicate(5, 2), func(op *history.Operation) { op.Answer = "5" })}},
		{name: "result expired early", kinds: lost, ops: ops{short, processed(2), withoutResult(11)}},
		{name: "result of a reused key expired early", kinds: lost,
			ops: ops{short, processed(2), processed(23), withoutResult(25)}},
		{name: "unseen result expired early", kinds: lost, ops: ops{short, noResponse, withoutResult(5)}},
		{name: "result returned", kinds: resurrected, ops: ops{short, processed(2), withoutResult(13), duplicate(14, 2)}},
		{name: "record returned", kinds: resurrected, ops: ops{short, processed(2), processed(23), duplicate(24, 2)}},
	}, func(all []history.Operation) history.CheckerReport {
		return check.Redeliveries(append(all, conclusive()...), []history.Event{{Type: history.Archived, At: 1}})
	})
}

func TestRedeliveriesCheckerIsUndecidedWithoutArchivedRecords(t *testing.T) {
	require.Equal(t, history.Undecided, check.Redeliveries(conclusive(), nil).Result)
	late := []history.Event{{Type: history.Archived, At: 2000e9}}
	require.Equal(t, history.Undecided, check.Redeliveries(conclusive(), late).Result)

	require.Equal(t, history.Undecided, check.Vacuous(nil, nil, check.Expect{Archived: 1}).Result)
	require.Equal(t, history.Pass, check.Vacuous(nil, late, check.Expect{Archived: 1}).Result)
}
