package check_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// watchRun is a correct history that tests then corrupt.
type watchRun struct {
	writes []history.Operation
	ledger map[string]uint64
	// The first and second watchers receive all changes after revision 1. The lister watcher
	// receives a listing at revision 8.
	first, second, lister *history.WatchRecord
	code                  string
}

func putEvent(key, value string, revision, created, version uint64) history.KeyEvent {
	return history.KeyEvent{Type: history.KeyPut, Key: key, Value: value, Revision: revision, Created: created, Version: version}
}

func watchedBatches() []history.Batch {
	return []history.Batch{
		{Revision: 2, Events: []history.KeyEvent{putEvent("a", "1", 2, 2, 1), putEvent("b", "1", 2, 2, 1)}},
		{Revision: 4, Events: []history.KeyEvent{putEvent("a", "2", 3, 2, 3), putEvent("t", "3", 4, 4, 1)}},
		{Revision: 5, Events: []history.KeyEvent{{Type: history.KeyDeleted, Key: "b", Revision: 5}}},
		{Revision: 7, Events: []history.KeyEvent{{Type: history.KeyExpired, Key: "t", Revision: 7}}},
		{Revision: 8},
	}
}

func newWatchRun() *watchRun {
	write := func(key string, outcome history.Outcome, revision uint64, edits ...history.Edit) history.Operation {
		return history.Operation{Kind: history.Change, Key: key, Outcome: outcome, Revision: revision, Edits: edits, Start: 1, End: 2}
	}
	put := func(key, value string) history.Edit {
		return history.Edit{Type: history.EditPut, Key: key, Value: value}
	}
	return &watchRun{
		writes: []history.Operation{
			write("w1", history.Applied, 2, put("a", "1"), put("b", "1")),
			write("w2", history.Unknown, 0, put("a", "overwritten"), put("a", "2")),
			write("w3", history.Applied, 4, history.Edit{Type: history.EditTTL, Key: "t", Value: "3"}),
			write("w4", history.Applied, 5, history.Edit{Type: history.EditDeleteRange, Key: "b", End: "d"}),
			write("w5", history.Unknown, 0, put("c", "5")),
			write("w6", history.Applied, 6, history.Edit{Type: history.EditDelete, Key: "c"}, put("z", "6")),
		},
		ledger: map[string]uint64{"w1": 2, "w2": 3, "w3": 4, "w4": 5, "w6": 6},
		first:  &history.WatchRecord{Start: "a", End: "z", After: 1, Target: 8, Batches: watchedBatches()},
		second: &history.WatchRecord{Start: "a", End: "z", After: 1, Target: 8, Batches: watchedBatches()},
		lister: &history.WatchRecord{Start: "a", End: "z", Listing: true, Batches: []history.Batch{
			{Reset: true, Listing: true, More: true, Events: []history.KeyEvent{putEvent("a", "2", 3, 2, 3)}},
			{Listing: true, Revision: 8},
		}},
	}
}

func (r *watchRun) verdict(expect check.Expect) history.CheckerReport {
	return check.Watches(append(r.writes,
		history.Operation{Kind: history.Watch, Watch: r.first, Start: 3},
		history.Operation{Kind: history.Watch, Watch: r.second, Start: 3, Code: r.code},
		history.Operation{Kind: history.Watch, Watch: r.lister, Start: 3},
		history.Operation{Kind: history.Ledger, Key: history.ChangeLedger, Outcome: history.Applied, Revisions: r.ledger}), expect)
}

// resetBatch returns the listing that a watcher receives after it missed all events.
func resetBatch() history.Batch {
	return history.Batch{Reset: true, Listing: true, Revision: 8, Events: []history.KeyEvent{putEvent("a", "2", 3, 2, 3)}}
}

func requireViolation(t *testing.T, v history.CheckerReport, kind string) {
	t.Helper()
	require.Equal(t, history.Fail, v.Result, v.Text)
	require.True(t, slices.ContainsFunc(v.Violations, func(x history.Violation) bool { return x.Kind == kind }), "%v", v.Violations)
}

func TestWatchesCheckerAcceptsCorrectHistories(t *testing.T) {
	r := newWatchRun()
	require.Equal(t, history.Pass, r.verdict(check.Expect{}).Result, r.verdict(check.Expect{}))
	require.Equal(t, history.Undecided, r.verdict(check.Expect{WatchResets: 1}).Result)
	r.second.Batches = append(r.second.Batches[:1], resetBatch())
	require.Equal(t, history.Pass, r.verdict(check.Expect{WatchResets: 1}).Result)
}

func TestWatchesCheckerIsUndecidedUnlessEveryEventTypeIsSeen(t *testing.T) {
	r := newWatchRun()
	r.first.Batches = append(r.first.Batches[:3], resetBatch())
	r.second.Batches = r.first.Batches
	v := r.verdict(check.Expect{})
	require.Equal(t, history.Undecided, v.Result, "a key may expire while it has no watcher: %v", v.Violations)
	require.Contains(t, v.Text, "0 expire events")
	require.Equal(t, history.Undecided, check.Watches(r.writes, check.Expect{}).Result)
}

func TestWatchesCheckerDetectsViolations(t *testing.T) {
	for name, c := range map[string]struct {
		kind    string
		corrupt func(r *watchRun, b []history.Batch)
	}{
		"dropped delete":            {check.EventLost, func(_ *watchRun, b []history.Batch) { b[2].Events = nil }},
		"dropped unknown write":     {check.EventLost, func(_ *watchRun, b []history.Batch) { b[1].Events = b[1].Events[1:] }},
		"expiry that one missed":    {check.EventLost, func(_ *watchRun, b []history.Batch) { b[3].Events = nil }},
		"expiry that all missed":    {check.EventLost, func(r *watchRun, b []history.Batch) { b[3].Events, r.first.Batches[3].Events = nil, nil }},
		"repeated batch":            {check.EventRepeated, func(_ *watchRun, b []history.Batch) { b[4].Events = b[2].Events }},
		"repeated in a batch":       {check.EventRepeated, func(_ *watchRun, b []history.Batch) { b[2].Events = slices.Repeat(b[2].Events, 2) }},
		"swapped revisions":         {check.EventsReordered, func(_ *watchRun, b []history.Batch) { slices.Reverse(b[1].Events) }},
		"swapped in a transaction":  {check.EventsReordered, func(_ *watchRun, b []history.Batch) { slices.Reverse(b[0].Events) }},
		"half a transaction":        {check.TransactionSplit, func(_ *watchRun, b []history.Batch) { b[0].Events = b[0].Events[:1] }},
		"wrong value":               {check.SpuriousEvent, func(_ *watchRun, b []history.Batch) { b[0].Events[0].Value = "x" }},
		"write that never applied":  {check.SpuriousEvent, func(_ *watchRun, b []history.Batch) { b[4].Events = []history.KeyEvent{putEvent("c", "5", 8, 8, 1)} }},
		"key outside the range":     {check.SpuriousEvent, func(r *watchRun, _ []history.Batch) { r.second.End = "b" }},
		"TTL reported as a delete":  {check.SpuriousEvent, func(_ *watchRun, b []history.Batch) { b[3].Events[0].Type = history.KeyDeleted }},
		"expiry at two revisions":   {check.WatchersDisagree, func(_ *watchRun, b []history.Batch) { b[3].Events[0].Revision = 6 }},
		"revision decreases":        {check.WatchRevisionDecreased, func(_ *watchRun, b []history.Batch) { b[4].Revision = 6 }},
		"stale listing":             {check.WatchRevisionDecreased, func(r *watchRun, _ []history.Batch) { r.lister.Batches[1].Revision = 3 }},
		"listing lacks a key":       {check.WrongListing, func(r *watchRun, _ []history.Batch) { r.lister.Batches[0].Events = nil }},
		"listing has a removed key": {check.WrongListing, func(r *watchRun, b []history.Batch) { r.lister.Batches[1].Events = b[1].Events[1:] }},
		"listing without a reset":   {check.WrongReset, func(r *watchRun, _ []history.Batch) { r.lister.Batches[0].Reset = false }},
		"unfinished listing":        {check.WrongReset, func(r *watchRun, _ []history.Batch) { r.lister.Batches[1].Listing = false }},
		"unwanted reset":            {check.WrongReset, func(r *watchRun, b []history.Batch) { r.second.NoReset, b[4] = true, resetBatch() }},
		"never caught up":           {check.WatchStuck, func(r *watchRun, b []history.Batch) { r.second.Batches = b[:4] }},
		"error":                     {check.WatchFailed, func(r *watchRun, _ []history.Batch) { r.code = "UNAVAILABLE" }},
		"lost write":                {check.LostWrite, func(r *watchRun, _ []history.Batch) { delete(r.ledger, "w6") }},
		"failed write applied":      {check.FailedButExecuted, func(r *watchRun, _ []history.Batch) { r.writes[1].Outcome = history.Failed }},
		"wrong revision":            {check.WrongResponse, func(r *watchRun, _ []history.Batch) { r.writes[0].Revision = 1 }},
	} {
		t.Run(name, func(t *testing.T) {
			r := newWatchRun()
			c.corrupt(r, r.second.Batches)
			requireViolation(t, r.verdict(check.Expect{}), c.kind)
		})
	}
}
