package client

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestElectionReportsEachLeaderChange(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, election := t.Context(), f.Election("job")
		f.store("job#00000000000000000000", "not a candidate")
		_, err := election.Leader(ctx)
		require.ErrorIs(t, err, ErrNotFound)
		leaders := make(chan Leader, 10)
		go func() {
			for leader, err := range election.Watch(ctx) {
				if err == nil {
					leaders <- leader
				}
			}
		}()
		require.Zero(t, receiveSoon(t, leaders))

		first, err := election.Campaign(ctx, []byte("a"))
		require.NoError(t, err)
		want := Leader{Key: first.Key(), Value: []byte("a"), Token: first.Token()}
		require.Equal(t, want, receiveSoon(t, leaders))
		c, link := f.overFaultyLink()
		second := f.enqueue(ctx, c, LockValue([]byte("b")), LockTTL(2*time.Second))
		leader, err := election.Leader(ctx)
		require.NoError(t, err)
		require.Equal(t, want, leader)

		require.NoError(t, first.Resign(ctx))
		won := receiveSoon(t, second).lock
		require.Equal(t, Leader{Key: won.Key(), Value: []byte("b"), Token: won.Token()}, receiveSoon(t, leaders))
		link.cut()
		require.Zero(t, receiveSoon(t, leaders))
	})
}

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
