package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func TestWatchUsageErrors(t *testing.T) {
	for want, args := range map[string][]string{
		"KEY is empty":              {"watch", ""},
		"--prefix and --until":      {"watch", "a", "--prefix", "--until="},
		"--list and --after":        {"watch", "a", "--list", "--after=0"},
		"--cluster-id requires":     {"watch", "a", "--cluster-id=00"},
		"greater than its start":    {"watch", "b", "--until=a"},
		"invalid heartbeat 1ms":     {"watch", "a", "--heartbeat=1ms"},
		"invalid cluster ID":        {"watch", "a", "--after=1", "--cluster-id=xyz"},
		"--consistent requires --c": {"list", "--consistent", "--consistency=serializable"},
	} {
		r := kvclient("", args...)
		require.Equal(t, exitUsage, r.code, args)
		require.Contains(t, r.stderr, want)
	}
}

func TestWatchTimesOutWithoutANode(t *testing.T) {
	r := kvclient("", "watch", "a", "--timeout=50ms")
	require.Equal(t, exitUnavailable, r.code)
	require.Contains(t, r.stderr, "timed out (--timeout 50ms)")
}

func TestWatchCountFlagDoesNotSplitTransactions(t *testing.T) {
	batch := func(revisions ...uint64) *client.WatchBatch {
		b := &client.WatchBatch{Revision: 9}
		for _, r := range revisions {
			b.Events = append(b.Events, client.Event{Type: client.EventDelete, KeyValue: client.KeyValue{Key: "k", ModRevision: r}})
		}
		return b
	}
	left := uint64(3)
	require.False(t, takeChanges(batch(1), &left))
	b := batch(2, 3, 3, 4)
	require.True(t, takeChanges(b, &left))
	require.Equal(t, "2\tdelete\tk\n3\tdelete\tk\n3\tdelete\tk\n", batchText(*b))
	require.EqualValues(t, 3, b.Revision)
}
