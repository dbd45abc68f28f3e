package client

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestElectionWatchReportsEveryLeaderChangeWithinABatch(t *testing.T) {
	event := func(kind EventType, token, revision uint64) Event {
		return Event{kind, KeyValue{Key: queueKey("job", token), CreateRevision: token, ModRevision: revision}}
	}
	queue := &candidates{name: "job", byKey: map[string]KeyValue{}}
	tokens := func(batch WatchBatch) (tokens []uint64) {
		for _, leader := range queue.apply(batch) {
			tokens = append(tokens, leader.Token)
		}
		return tokens
	}
	require.Empty(t, tokens(WatchBatch{Reset: true, Listing: true, More: true, Events: []Event{event(EventPut, 1, 1)}}))
	require.Equal(t, []uint64{1}, tokens(WatchBatch{Listing: true, Events: []Event{event(EventPut, 2, 2), event(EventPut, 3, 3)}}))
	require.Equal(t, []uint64{2, 0, 6}, tokens(WatchBatch{Events: []Event{
		event(EventDelete, 1, 4), event(EventExpire, 2, 5), event(EventExpire, 3, 5), event(EventPut, 6, 6)}}))
	require.Equal(t, []uint64{0}, tokens(WatchBatch{Reset: true, Listing: true}))
}
