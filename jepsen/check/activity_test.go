package check_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

func TestCountIncludesOnlyAcknowledgedWritesAndExitsOfLeaders(t *testing.T) {
	twice := []history.Attempt{{Replayed: true}, {Replayed: true}}
	ops := []history.Operation{
		{Kind: history.Put, Outcome: history.Applied, End: 1},
		{Kind: history.Increment, Outcome: history.Applied, End: 1, Replayed: true, Attempts: twice},
		{Kind: history.Increment, Outcome: history.Unknown},
		{Kind: history.CompareAndSet, Outcome: history.Applied, End: 1, Code: check.CompareFailed},
		{Kind: history.Get, Outcome: history.Applied, End: 1},
		{Kind: history.Probe, Outcome: history.Applied, End: 1},
	}
	events := []history.Event{
		{Type: history.Leader, Node: "n1"},
		{Type: history.Exited, Node: "n2"},
		{Type: history.Exited, Node: "n1"},
		{Type: history.Exited, Node: "n1"},
	}
	require.Equal(t, check.Activity{Acknowledged: 2, Replayed: 1, Exits: 3, LeaderExits: 1}, check.Count(ops, events))
}
