package engine_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestConsistentListingReturnsPagesAtOneRevision(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open()
		pages := testclient.ConsistentPagesOf(t, c)
		call := f.next("n1")
		require.Equal(t, kvoncev1.WatchRequest_LIST_ONLY, call.Mode)
		call.start(5).partial(5, "a", "b").puts(5, "c").end(nil)
		require.Equal(t, []string{"n1 5 true a=v b=v", "n1 5 false c=v"}, <-pages)

		pages = testclient.ConsistentPagesOf(t, c, Limit(2))
		f.next("n1").start(5).puts(5, "a", "b", "c").end(nil)
		require.Equal(t, []string{"n1 5 true a=v b=v", "n1 5 false c=v"}, <-pages)

		pages = testclient.ConsistentPagesOf(t, c)
		f.next("n1").start(5).reject(kvoncev1.Code_BUSY)
		f.next("n2").start(6).puts(6).end(nil)
		require.Equal(t, []string{"n2 6 false"}, <-pages)

		require.Contains(t, (<-testclient.ConsistentPagesOf(t, c, Serializable()))[0], "cannot be combined")
	})
}

func TestConsistentListingNeverMixesRevisions(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		pages := testclient.ConsistentPagesOf(t, f.open())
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
		require.Contains(t, (<-testclient.ConsistentPagesOf(t, c, Reverse()))[0], "cannot be combined with Reverse")
	})
}
