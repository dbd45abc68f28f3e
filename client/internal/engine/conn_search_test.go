package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// delayedSearch returns a search in which each endpoint's name is the time that the endpoint takes
// to succeed.
func delayedSearch(parallel int, delays ...string) *search[string] {
	return &search[string]{untried: delays, parallel: parallel, stagger: time.Second,
		try: func(_ context.Context, addr string) (string, error) {
			d, err := time.ParseDuration(addr)
			time.Sleep(d)
			return addr, err
		}}
}

func TestSearchLimitsConcurrentAttempts(t *testing.T) {
	for parallel, want := range map[int][]string{1: {"9s", "5s", "0s"}, 2: {"5s", "0s", "9s"}, 3: {"0s", "5s", "9s"}} {
		synctest.Test(t, func(t *testing.T) {
			var got []string
			for addr := range delayedSearch(parallel, "9s", "5s", "0s").results(t.Context()) {
				got = append(got, addr)
			}
			require.Equal(t, want, got)
		})
	}
}

func TestSearchDiscardsLateSuccesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := delayedSearch(3, "9s", "0s", "5s")
		var discarded []string
		s.discard = func(addr string) { discarded = append(discarded, addr) }
		for addr := range s.results(t.Context()) {
			require.Equal(t, "0s", addr)
			break
		}
		require.Equal(t, []string{"9s"}, discarded)
	})
}
