package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestOmittedRetentionIsKept(t *testing.T) {
	const day = 24 * time.Hour
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, s := range []Spans{{Retention: 40 * day}, {Retention: 35 * day}, {ResultRetention: day}} {
			_, err := f.Inbox().DeclareConsumer(t.Context(), "c", s)
			require.NoError(t, err)
		}
		got, err := f.Inbox().Consumer(t.Context(), "c")
		require.NoError(t, err)
		require.Equal(t, Spans{Retention: 35 * day, ResultRetention: day, EntityRetention: 35 * day}, got.Spans)
	})
}
