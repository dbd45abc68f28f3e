package recipes

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func (s instances) expiredClaim(t *testing.T) {
	const key = "claim"
	ctx, paused, successor := t.Context(), s[0], s[1]
	renew, release := client.OpRefresh(key, 3*time.Hour), client.OpDelete(key)

	old, err := Claim(ctx, paused, key, time.Hour)
	require.NoError(t, err)
	_, err = Claim(ctx, successor, key, time.Hour)
	require.ErrorIs(t, err, client.ErrCompareFailed)
	require.NoError(t, IfClaimed(ctx, paused, key, old, client.OpRefresh(key, time.Millisecond)))

	var current uint64
	require.Eventually(t, func() bool {
		current, err = Claim(ctx, successor, key, time.Hour)
		return err == nil
	}, time.Minute, 10*time.Millisecond)
	require.ErrorIs(t, IfClaimed(ctx, paused, key, old, renew), ErrClaimLost)
	require.ErrorIs(t, IfClaimed(ctx, paused, key, old, release), ErrClaimLost)
	r, err := successor.Get(ctx, key)
	require.NoError(t, err)
	require.LessOrEqual(t, r.TTL, time.Hour)

	require.NoError(t, IfClaimed(ctx, successor, key, current, renew))
	require.NoError(t, IfClaimed(ctx, successor, key, current, release))
	require.ErrorIs(t, IfClaimed(ctx, successor, key, current, renew), ErrClaimLost)
}
