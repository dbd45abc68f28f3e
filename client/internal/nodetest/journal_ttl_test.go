package nodetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestTTLOfAClientWithAJournal(t *testing.T) {
	const day = 24 * time.Hour
	for name, test := range map[string]struct {
		options       []Option
		maximum, want time.Duration
	}{
		"default":               {maximum: day, want: day},
		"with a higher maximum": {maximum: 7 * day, want: day},
		"with a lower maximum":  {maximum: time.Hour, want: time.Hour},
		"explicit":              {options: []Option{WithTTL(time.Minute)}, maximum: day, want: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			withLocks(t, func(t *testing.T, f *inboxFixture) {
				f.setMaxTTL(test.maximum)
				c := f.another(append(test.options, WithJournal(journalPath(t)))...)
				_, err := c.Labeled("a").Increment(t.Context(), "n", 1)
				require.NoError(t, err)
				require.Equal(t, test.want, f.ttlOf(c))
				require.Equal(t, 5*time.Minute, f.ttlOf(f.Client), "a client without a journal gets the cluster's default")
			})
		})
	}
}

func TestExplicitTTLOfAJournalIsNotShortened(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		f.setMaxTTL(time.Hour)
		c := f.another(WithJournal(journalPath(t)), WithTTL(24*time.Hour))
		_, err := c.Labeled("a").Increment(t.Context(), "n", 1)
		require.ErrorIs(t, err, ErrInvalid)
	})
}

func (f *inboxFixture) setMaxTTL(ttl time.Duration) {
	_, err := f.SetSettings(f.t.Context(), map[string]uint64{"client_ttl_max_ms": uint64(ttl.Milliseconds())})
	require.NoError(f.t, err)
}

func (f *inboxFixture) ttlOf(c *Client) time.Duration {
	view, err := f.InspectClient(f.t.Context(), c.ClientID())
	require.NoError(f.t, err)
	return time.Duration(view.GetInfo().GetTtlMs()) * time.Millisecond
}
