package check_test

import (
	"testing"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// batchRun has two calls. Message 2 fails in the first, and the second repeats both messages.
type batchRun struct {
	first, second []history.Delivery
	ledger        string
}

func newBatchRun() *batchRun {
	return &batchRun{
		first: []history.Delivery{
			{Entity: "e", Sequence: 1, Outcome: history.Applied, Result: "1:1,", Length: 4, Revision: 7, Index: 5},
			{Entity: "e", Sequence: 2, Outcome: history.Failed, Code: check.CompareFailed}},
		second: []history.Delivery{
			{Entity: "e", Sequence: 1, Outcome: history.Applied, Result: "1:1,", Length: 4, Revision: 7, Index: 6, Duplicate: true},
			{Entity: "e", Sequence: 2, Outcome: history.Applied, Result: "2:2,", Length: 8, Revision: 8, Index: 6}},
		ledger: "1:1,2:2,",
	}
}

func (r *batchRun) check(expect check.Expect) history.CheckerReport {
	return check.Batches([]history.Operation{
		{ID: 1, Kind: history.ProcessBatch, Deliveries: r.first},
		{ID: 2, Kind: history.ProcessBatch, Deliveries: r.second},
		{Kind: history.Ledger, Key: history.BatchLedger, Outcome: history.Applied, Values: map[string]string{"e": r.ledger}},
	}, expect)
}

func TestBatchesFindsViolations(t *testing.T) {
	for name, c := range map[string]struct {
		kind   string
		change func(*batchRun)
	}{
		"applied twice":    {check.DuplicateEffect, func(r *batchRun) { r.ledger += "2:2," }},
		"reordered":        {check.EntityOrder, func(r *batchRun) { r.ledger = "2:2,1:1," }},
		"stale":            {check.EntityOrder, func(r *batchRun) { r.first[1].Code = "STALE" }},
		"lost":             {check.LostWrite, func(r *batchRun) { r.ledger = "1:1," }},
		"invented":         {check.NeverSent, func(r *batchRun) { r.ledger += "3:2," }},
		"failed but ran":   {check.FailedButExecuted, func(r *batchRun) { r.ledger = "1:1,2:1," }},
		"another result":   {check.WrongResponse, func(r *batchRun) { r.second[0].Result = "1:2," }},
		"another length":   {check.WrongResponse, func(r *batchRun) { r.second[0].Length++ }},
		"another revision": {check.WrongResponse, func(r *batchRun) { r.second[0].Revision++ }},
		"not a duplicate":  {check.WrongResponse, func(r *batchRun) { r.second[0].Duplicate = false }},
	} {
		t.Run(name, func(t *testing.T) {
			r := newBatchRun()
			c.change(r)
			requireViolation(t, r.check(check.Expect{}), c.kind)
		})
	}
}

func TestBatchesAcceptsWithheldOpsOnlyForDuplicates(t *testing.T) {
	r := newBatchRun()
	r.second[0].Length = 0
	requireViolation(t, r.check(check.Expect{}), check.WrongResponse)
	requireResult(t, history.Pass, r.check(check.Expect{WithheldOps: true}), "the role was narrowed")
	r.second[1].Length = 0
	requireViolation(t, r.check(check.Expect{WithheldOps: true}), check.WrongResponse)
}

func TestBatchesNeedsEvidence(t *testing.T) {
	r := newBatchRun()
	requireResult(t, history.Pass, r.check(check.Expect{}), "one call ran as a batch")
	r.second[1].Index++
	requireResult(t, history.Undecided, r.check(check.Expect{}), "no call ran as a batch")
	requireResult(t, history.Undecided, check.Batches(nil, check.Expect{}), "the ledger was not read")
}

func TestBatchesNeedsAReplayedBatch(t *testing.T) {
	r, expect := newBatchRun(), check.Expect{BatchReplays: 1}
	requireResult(t, history.Undecided, r.check(expect), "the inbox found a duplicate, but nothing was replayed")
	r.first[0].Replayed = true
	requireResult(t, history.Undecided, r.check(expect), "the replayed call may not have been a batch")
	r.second[0].Replayed = true
	requireResult(t, history.Pass, r.check(expect), "a batch was replayed")
}
