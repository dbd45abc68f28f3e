package client

import (
	"fmt"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// consistentPagesOf reads a listing in the background, and describes each page or error.
func consistentPagesOf(t *testing.T, c *Client, options ...ReadOption) <-chan []string {
	done := make(chan []string, 1)
	go func() {
		var pages []string
		for page, err := range c.Pages(t.Context(), "a", "z", append(options, Consistent())...) {
			text := fmt.Sprint(page.Node, " ", page.Revision, " ", page.More)
			for _, kv := range page.KeyValues {
				text += fmt.Sprintf(" %s=%s", kv.Key, kv.Value)
			}
			if err != nil {
				text = err.Error()
			}
			pages = append(pages, text)
		}
		done <- pages
	}()
	return done
}

func TestConsistentListingReturnsPagesAtOneRevision(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open()
		pages := consistentPagesOf(t, c)
		call := f.next("n1")
		require.Equal(t, kvoncev1.WatchRequest_LIST_ONLY, call.Mode)
		call.start(5).partial(5, "a", "b").puts(5, "c").end(nil)
		require.Equal(t, []string{"n1 5 true a=v b=v", "n1 5 false c=v"}, <-pages)

		pages = consistentPagesOf(t, c, Limit(2))
		f.next("n1").start(5).puts(5, "a", "b", "c").end(nil)
		require.Equal(t, []string{"n1 5 true a=v b=v", "n1 5 false c=v"}, <-pages)

		pages = consistentPagesOf(t, c)
		f.next("n1").start(5).reject(kvoncev1.Code_BUSY)
		f.next("n2").start(6).puts(6).end(nil)
		require.Equal(t, []string{"n2 6 false"}, <-pages)

		require.Contains(t, (<-consistentPagesOf(t, c, Serializable()))[0], "cannot be combined")
	})
}

func TestConsistentListingNeverMixesRevisions(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		pages := consistentPagesOf(t, f.open())
		f.next("n1").start(5).partial(5, "a").end(nil)
		got := <-pages
		require.Len(t, got, 2)
		require.Contains(t, got[1], "range: UNAVAILABLE: the listing was interrupted")
	})
}

// getPrefixOf calls GetPrefix in the background, and describes the page or the error.
func getPrefixOf(t *testing.T, c *Client, options ...ReadOption) <-chan string {
	done := make(chan string, 1)
	go func() {
		page, err := c.GetPrefix(t.Context(), "a", options...)
		text := fmt.Sprint(page.Node, " ", page.Revision, " ", page.More)
		for _, kv := range page.KeyValues {
			text += fmt.Sprintf(" %s=%s", kv.Key, kv.Value)
		}
		if err != nil {
			text = err.Error()
		}
		done <- text
	}()
	return done
}

func TestGetPrefixStartsAgainIfItsNodeIsLost(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		page := getPrefixOf(t, f.open())
		call := f.next("n1")
		require.Equal(t, []string{"a", "b"}, []string{string(call.Start), string(call.End)})
		call.start(5).partial(5, "a1", "a2").end(nil)
		f.any().start(6).partial(6, "a2").puts(6, "a3").end(nil)
		require.Regexp(t, `^n\d 6 false a2=v a3=v$`, <-page)
	})
}

func TestGetPrefixOptions(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open()
		for limit, want := range map[uint64]string{
			1: "true a1=v", 2: "true a1=v a2=v", 3: "false a1=v a2=v a3=v", 4: "false a1=v a2=v a3=v",
		} {
			page := getPrefixOf(t, c, Limit(limit))
			call := f.next("n1").start(5).partial(5, "a1", "a2")
			if limit > 2 {
				call.puts(5, "a3")
			}
			require.Equal(t, "n1 5 "+want, <-page)
		}
		for _, option := range []ReadOption{Serializable(), MaxAge(time.Second), Reverse()} {
			require.Contains(t, <-getPrefixOf(t, c, option), "INVALID_ARGUMENT: GetPrefix cannot be combined")
		}
		require.Contains(t, (<-consistentPagesOf(t, c, Reverse()))[0], "cannot be combined with Reverse")
	})
}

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

func TestPrefixEnd(t *testing.T) {
	for prefix, want := range map[string]string{"a/": "a0", "a\xff": "b", "\xff": "", "": ""} {
		require.Equal(t, want, PrefixEnd(prefix))
	}
}

func TestKeysOnlyListingDownloadsNoValues(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		const valueBytes = 100_000
		f.store("a", strings.Repeat("v", valueBytes))
		f.readTime.Store(int64(time.Microsecond)) // so that virtual time measures the bytes read
		start := time.Now()
		pages := <-consistentPagesOf(t, f.Client, KeysOnly())
		page, err := f.GetPrefix(t.Context(), "a", KeysOnly())
		require.NoError(t, err)
		require.Equal(t, []string{"n1 1 false a="}, pages)
		require.Equal(t, []KeyValue{{Key: "a", CreateRevision: 1, ModRevision: 1, Version: 1}}, page.KeyValues)
		require.Less(t, time.Since(start), valueBytes*time.Microsecond)
	})
}
