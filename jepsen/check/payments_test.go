package check_test

import (
	"testing"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// paymentOp returns an operation on payment "p". The operation's start and end times equal its ID.
// The number argument is a fencing token or, for a history.Settled read, the number of charges.
func paymentOp(id uint64, kind history.Kind, code string, number int64) history.Operation {
	return history.Operation{ID: id, Kind: kind, Key: "p", Code: code, Number: number, Outcome: history.Applied, Start: int64(id), End: int64(id)}
}

// conclusivePayment returns the history of a second payment that was taken over, became uncertain,
// was resolved and was redelivered. Adding it gives the checker enough activity to reach a verdict
// on payment "p".
func conclusivePayment() []history.Operation {
	all := []history.Operation{paymentOp(101, history.Begin, "granted", 1), paymentOp(102, history.Begin, "granted", 2), paymentOp(103, history.Begin, "uncertain", 2),
		paymentOp(104, history.Resolve, "", 0), paymentOp(105, history.Begin, "duplicate", 2), paymentOp(106, history.Settled, "completed", 1)}
	for i := range all {
		all[i].Key = "eventful"
		all[i].Replayed = all[i].Code == "duplicate"
	}
	return all
}

// The Payments checker detects double charges, lost charges, unrecorded charges, stale consumers
// and reruns of uncertain payments. It reports each violation under the right name.
func TestPaymentsCheckerDetectsViolations(t *testing.T) {
	granted := func(id uint64, fence int64) history.Operation { return paymentOp(id, history.Begin, "granted", fence) }
	settled := func(state string, charges int64) history.Operation {
		return paymentOp(99, history.Settled, state, charges)
	}
	resolved := paymentOp(4, history.Resolve, "", 0)
	runCases(t, []historyCase{
		{name: "correct", ops: []history.Operation{granted(1, 7), paymentOp(2, history.Complete, "processed", 7), settled("completed", 1)}},
		{name: "abandoned", ops: []history.Operation{granted(1, 7), paymentOp(2, history.Abandon, "abandoned", 7), granted(3, 8), settled("completed", 1)}},
		{name: "resolved", ops: []history.Operation{paymentOp(3, history.Begin, "uncertain", 7), resolved, granted(5, 9), settled("completed", 1)}},
		{name: "no final read", ops: []history.Operation{granted(1, 7)}, result: history.Undecided},
		{name: "charged twice", kinds: []string{check.DoubleCharge}, ops: []history.Operation{settled("completed", 2)}},
		{name: "never charged", kinds: []string{check.LostPayment}, ops: []history.Operation{settled("completed", 0)}},
		{name: "not recorded", kinds: []string{check.ChargeWithoutRecord}, ops: []history.Operation{settled("in_progress", 1)}},
		{name: "fencing token reused", kinds: []string{check.FenceReused}, ops: []history.Operation{granted(1, 7), granted(3, 7), settled("completed", 1)}},
		{name: "completed with a stale token", kinds: []string{check.StaleWorkerAccepted}, ops: []history.Operation{granted(1, 7), granted(2, 8), paymentOp(3, history.Complete, "processed", 7), settled("completed", 1)}},
		{name: "abandoned with a stale token", kinds: []string{check.StaleWorkerAccepted}, ops: []history.Operation{granted(1, 7), granted(2, 8), paymentOp(3, history.Abandon, "abandoned", 7), settled("completed", 1)}},
		{name: "not resolved", kinds: []string{check.ReRun}, ops: []history.Operation{paymentOp(3, history.Begin, "uncertain", 7), with(resolved, failed), granted(5, 9), settled("completed", 1)}},
	}, func(ops []history.Operation) history.CheckerReport {
		return check.Payments(append(ops, conclusivePayment()...), nil)
	})
	runCases(t, []historyCase{
		{name: "too little activity", ops: []history.Operation{settled("completed", 0)}, result: history.Undecided},
		{name: "in the cluster and external", kinds: []string{check.DoubleCharge}, ops: []history.Operation{settled("completed", 1)}},
	}, func(ops []history.Operation) history.CheckerReport {
		return check.Payments(ops, []history.Event{{Type: history.Charged, Text: "p"}})
	})
}
