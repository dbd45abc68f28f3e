package nodetest

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestLabeledQuotaRejectionIsReplayedUntilItIsForgotten(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, c, value := t.Context(), f.another(WithJournal(journalPath(t))), make([]byte, 1<<20)
		for _, quota := range []uint64{1 << 20, 1 << 30} {
			_, err := f.SetSettings(ctx, map[string]uint64{"key_space_bytes": quota})
			require.NoError(t, err)
			_, err = c.Labeled("a").Put(ctx, "k", value)
			require.ErrorIs(t, err, ErrKeySpaceFull)
			require.Equal(t, NotApplied, OutcomeOf(err))
		}
		require.NoError(t, c.Forget(ctx, "a"))
		_, err := c.Labeled("a").Put(ctx, "k", value)
		require.NoError(t, err)
	})
}
