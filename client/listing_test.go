package client

import (
	"fmt"
	"testing"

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

		pages = consistentPagesOf(t, c, Limit(2), KeysOnly())
		f.next("n1").start(5).puts(5, "a", "b", "c").end(nil)
		require.Equal(t, []string{"n1 5 true a= b=", "n1 5 false c="}, <-pages)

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
