package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestEndpointsAreOrderedByHintAndLastFailure(t *testing.T) {
	now := time.Unix(100, 0)
	e := newEndpoints([]string{"a", "b", "c", "a"}, false)
	require.Equal(t, []string{"a", "b", "c"}, e.round(now))
	require.True(t, e.suggest("d", []byte("cluster")))
	require.Equal(t, []string{"d", "a", "b", "c"}, e.round(now))
	require.Equal(t, []string{"a", "b", "c", "d"}, e.round(now), "a hint applies to one round only")
	e.markFailed("a", now)
	e.markUnusable("b", now.Add(time.Second))
	require.Equal(t, []string{"c", "a", "b", "d"}, e.round(now), "an unproven address comes last")
	e.records["d"] = addressRecord{cluster: []byte("cluster")}
	require.Equal(t, []string{"c", "d", "a", "b"}, e.round(now), "recently unusable addresses come last")
	require.True(t, e.suggest("a", []byte("cluster")))
	require.Equal(t, []string{"c", "d", "a", "b"}, e.round(now.Add(hintCooldown/2)), "a hint for an address that just failed is ignored")
	require.True(t, e.suggest("b", []byte("cluster")))
	require.Equal(t, []string{"b", "c", "d", "a"}, e.round(now.Add(time.Second)))
	for i := range 40 {
		e.suggest(string(rune('A'+i)), []byte("cluster"))
	}
	require.Len(t, e.learned, maxLearned)
	require.False(t, newEndpoints([]string{"a"}, true).suggest("b", []byte("cluster")))
}

func TestWatchesShareTheSessionsOrderButNotItsHint(t *testing.T) {
	now := time.Unix(100, 0)
	e := newEndpoints([]string{"a", "b", "c"}, false)
	e.markUnusable("a", now)
	e.suggest("b", []byte("cluster"))
	e.update("b", func(r *addressRecord) { r.watchFailed = now })
	require.Equal(t, []string{"c", "a", "b"}, e.watchRound("", now))
	require.Equal(t, []string{"b", "c", "a"}, e.watchRound("", now.Add(watchCooldown)))
	e.markUnusable("b", now)
	require.Equal(t, []string{"b", "c", "a"}, e.round(now))
}
