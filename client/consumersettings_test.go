package client

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOmittedRetentionIsKeptOrItsLossIsLogged(t *testing.T) {
	const day = 24 * time.Hour
	for level, want := range map[uint64]time.Duration{5: 14 * day, 6: 35 * day} {
		withInbox(t, level == 6, func(t *testing.T, f *inboxFixture) {
			for _, s := range []Spans{{Retention: 40 * day}, {Retention: 35 * day}, {ResultRetention: day}} {
				require.NotContains(t, f.log.String(), "omitted")
				_, err := f.Inbox().DeclareConsumer(t.Context(), "c", s)
				require.NoError(t, err)
			}
			got, err := f.Inbox().Consumer(t.Context(), "c")
			require.NoError(t, err)
			require.Equal(t, Spans{Retention: want, ResultRetention: day, EntityRetention: want}, got.Spans)
			require.Equal(t, level == 5, strings.Contains(f.log.String(), "omitted"))
		})
	}
}
