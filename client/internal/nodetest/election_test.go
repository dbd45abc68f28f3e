package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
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
		link.Cut()
		require.Zero(t, receiveSoon(t, leaders))
	})
}
