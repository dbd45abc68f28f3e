package recipes

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func (s instances) debits(t *testing.T) {
	ctx := t.Context()
	deposit := func() {
		_, err := s[0].Increment(ctx, "balance/a", 10)
		require.NoError(t, err)
	}
	deposit()
	var keys []string
	for _, c := range s {
		accepted, err := Debit(ctx, c, "first", "a", 10)
		require.NoError(t, err)
		require.True(t, accepted.Succeeded)
		keys = append(keys, accepted.Ops[1].Key)

		declined, err := Debit(ctx, c, "second", "a", 1)
		require.NoError(t, err)
		require.False(t, declined.Succeeded)
		require.Equal(t, "0", string(declined.Ops[0].Previous.Value))
		deposit()
	}
	require.NotEmpty(t, keys[0])
	require.Equal(t, keys[0], keys[1])

	_, err := Debit(ctx, s[0], "first", "a", 5)
	require.ErrorIs(t, err, client.ErrConflict)
	_, err = Debit(ctx, s[0], "negative", "a", -5)
	require.ErrorContains(t, err, "positive")
}
