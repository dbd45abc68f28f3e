package workload

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// A write whose response was discarded is still known to be applied. For a conditional write, the
// outcome is unknown, because only the response showed whether the condition held.
func TestDiscardedResponseMakesOnlyConditionalWritesUnknown(t *testing.T) {
	gone := &client.Error{Code: "ANSWER_GONE", Outcome: client.Applied, Meta: client.Meta{Index: 7}}
	for kind, want := range map[history.Kind]history.Outcome{
		history.Append: history.Applied, history.Increment: history.Applied, history.Put: history.Applied, history.Delete: history.Applied,
		history.CompareAndSet: history.Unknown, history.PutIfAbsent: history.Unknown, history.Transfer: history.Unknown,
	} {
		op := history.Operation{Kind: kind, End: 5}
		fillOutcome(&op, client.Meta{}, gone)
		require.Equal(t, want, op.Outcome, kind)
		require.Equal(t, want == history.Applied, op.End > 0, kind)
		require.Equal(t, "ANSWER_GONE", op.Code)
		require.Equal(t, uint64(7), op.Index)
	}
}

// The client returns no error for a transaction whose comparisons fail, but the transaction had no
// effect and is recorded as failed.
func TestFailedComparisonIsRecordedAsFailed(t *testing.T) {
	op := history.Operation{Kind: history.Transfer, End: 5}
	fillOutcome(&op, client.Meta{}, compareError(client.Result{Meta: client.Meta{Revision: 3}}))
	require.Equal(t, history.Failed, op.Outcome)
	require.Equal(t, "COMPARE_FAILED", op.Code)
	require.NoError(t, compareError(client.Result{Succeeded: true}))
}
