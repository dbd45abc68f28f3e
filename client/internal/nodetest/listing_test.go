package nodetest

import (
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

func TestWatchContinuesFromGetPrefix(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.store("a1", "v")
		page, err := f.GetPrefix(t.Context(), "a")
		require.NoError(t, err)
		require.Len(t, page.KeyValues, 1)
		_, err = f.Refresh(t.Context(), "a1", time.Hour)
		require.NoError(t, err)
		f.store("a2", "v")
		for b, err := range f.Watch(t.Context(), "a", WatchPrefix(), WatchAfter(page.Revision)) {
			require.NoError(t, err)
			require.Len(t, b.Events, 1, "a refresh is not an event")
			require.Equal(t, "a2", b.Events[0].Key)
			break
		}
	})
}

func TestReverseListing(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.set("page_keys", 2)
		for _, key := range []string{"a", "b1", "b2", "b3", "b4", "b5", "c"} {
			f.store(key, "v")
		}
		keysOf := func(listing iter.Seq2[KeyValue, error]) (keys []string) {
			for kv, err := range listing {
				require.NoError(t, err)
				keys = append(keys, kv.Key)
			}
			return keys
		}
		require.Equal(t, []string{"b5", "b4", "b3", "b2", "b1"}, keysOf(f.List(t.Context(), "b", Reverse())))
		require.Equal(t, []string{"c", "b5", "b4"}, keysOf(f.List(t.Context(), "", Reverse(), Limit(3))))
		require.Equal(t, []string{"b4", "b3", "b2"}, keysOf(f.Range(t.Context(), "b2", "b5", Reverse(), Serializable())))
	})
}

func TestKeysOnlyListingDownloadsNoValues(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		const valueBytes = 100_000
		f.store("a", strings.Repeat("v", valueBytes))
		f.readTime.Store(int64(time.Microsecond)) // so that virtual time measures the bytes read
		start := time.Now()
		pages := <-testclient.ConsistentPagesOf(t, f.Client, KeysOnly())
		page, err := f.GetPrefix(t.Context(), "a", KeysOnly())
		require.NoError(t, err)
		require.Equal(t, []string{"n1 1 false a="}, pages)
		require.Equal(t, []KeyValue{{Key: "a", CreateRevision: 1, ModRevision: 1, Version: 1}}, page.KeyValues)
		require.Less(t, time.Since(start), valueBytes*time.Microsecond)
	})
}
