package history_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Operations are written one per line and read back with all their fields.
func TestOperationsRoundTrip(t *testing.T) {
	var file bytes.Buffer
	ops := []history.Operation{operation(1), operation(2)}
	require.NoError(t, history.Write(&file, ops))
	require.Equal(t, 2, strings.Count(file.String(), "\n"))
	read, err := history.Read[history.Operation](&file)
	require.NoError(t, err)
	require.Equal(t, ops, read)
}

// operation returns an operation with nonzero values in its basic fields.
func operation(id uint64) history.Operation {
	return history.Operation{ID: id, Process: "p", Client: 1, Sequence: id, Kind: history.Append, Key: "k\n<", Argument: "a", Expect: "e",
		Consistency: "serializable", Outcome: history.Applied, Code: "c", Answer: "a,b", Number: 2, Absent: true, Index: 3, Term: 4,
		Revision: 5, Node: "n1", Replayed: true, Start: 6, End: 7,
		Attempts: []history.Attempt{{Node: "n2", Outcome: history.Unknown, Code: "c", Answer: "a", Number: 1, Index: 3, Term: 4, Revision: 5, Replayed: true, Start: 6, End: 7}}}
}

// Events are written and read back like operations.
func TestEventsRoundTrip(t *testing.T) {
	var file bytes.Buffer
	event := history.Event{At: 1, Type: history.FaultInjected, Node: "n1", Fault: "cut", Text: "t", Term: 2, Index: 3, Digest: "d", Quorum: true}
	require.NoError(t, history.Write(&file, []history.Event{event}))
	events, err := history.Read[history.Event](&file)
	require.NoError(t, err)
	require.Equal(t, []history.Event{event}, events)
}

// The error for a corrupt file includes the number of the invalid line.
func TestReadErrorIncludesLineNumber(t *testing.T) {
	for _, text := range []string{"{}\n{}\n{\"id\":\n", "{}\n{}\n{\"id\":\"x\"}", "{}\n{}\n\n{}"} {
		_, err := history.Read[history.Operation](strings.NewReader(text))
		require.ErrorContains(t, err, "line 3", text)
	}
	ops, err := history.Read[history.Operation](strings.NewReader(""))
	require.NoError(t, err)
	require.Empty(t, ops)
}

// A Fail result takes precedence over all others, and an Undecided result takes precedence over
// Pass.
func TestMostSevereVerdictDeterminesResult(t *testing.T) {
	v := func(results ...history.Result) (all []history.CheckerReport) {
		for _, r := range results {
			all = append(all, history.CheckerReport{Result: r})
		}
		return all
	}
	require.Equal(t, history.Pass, history.Worst(v(history.Skipped, history.Pass)))
	require.Equal(t, history.Undecided, history.Worst(v(history.Undecided, history.Pass)))
	require.Equal(t, history.Fail, history.Worst(v(history.Pass, history.Fail, history.Undecided)))
	require.Equal(t, history.Skipped, history.Worst(v(history.Skipped)))
	require.Equal(t, history.Undecided, history.Worst(v(history.Pass, "")))
	require.Equal(t, history.Undecided, history.Worst(nil), "an empty list is undecided")
}

func TestKindDistinguishesWritesFromReads(t *testing.T) {
	for _, k := range []history.Kind{history.List, history.Count, history.Get, history.Balances, history.Scan, history.Settled} {
		require.False(t, k.Writes(), k)
	}
	for _, k := range []history.Kind{history.Append, history.Increment, history.Put, history.Delete, history.CompareAndSet, history.PutIfAbsent, history.Transfer} {
		require.True(t, k.Writes(), k)
	}
}
