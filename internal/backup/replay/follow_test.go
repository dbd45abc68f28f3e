package replay

import (
	"math/rand/v2"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/history"
)

func (w *world) follow(names ...string) (*Catalog, error) {
	c, err := w.catalog(w.t.Context())
	require.NoError(w.t, err)
	return c.Follow(w.t.Context(), names, w.newArchive())
}

// requireFollows checks that the named objects select this world's history, up to an index.
func (w *world) requireFollows(index uint64, names ...string) {
	w.t.Helper()
	c, err := w.follow(names...)
	require.NoError(w.t, err)
	end, err := c.VerifyPoint(w.t.Context(), latest, w.newArchive())
	require.NoError(w.t, err)
	require.Equal(w.t, []uint64{index, w.states[index].Digest()}, []uint64{end.Index, end.Digest})
}

func TestEitherHistoryCanBeChosen(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		production, staging := forked(t)
		names, ends := map[*world]string{}, map[*world]uint64{}
		for _, w := range []*world{production, staging} {
			end := 6 + random.Uint64N(3)
			names[w] = w.ship(6-random.Uint64N(2), end)
			for range random.IntN(7) {
				next := end + 1 + random.Uint64N(3)
				w.ship(end+1-random.Uint64N(2), next)
				end = next
			}
			ends[w] = end
		}
		base := staging.base(6 + random.Uint64N(ends[staging]-5))
		production.requireFollows(ends[production], names[production])
		staging.requireFollows(ends[staging], names[staging])
		staging.requireFollows(ends[staging], base)
	}
}

func TestChosenHistoryEndsAtItsLastDigest(t *testing.T) {
	production, staging := forked(t)
	name := production.shipAs(6, 7, nil)
	production.ship(8, 9)
	staging.ship(6, 9)
	staging.shipAs(10, 12, nil)
	production.requireFollows(9, name)
	_, err := production.follow("misspelled")
	require.ErrorContains(t, err, "no base or segment named misspelled")
	_, err = production.follow(name, production.ship(20, 21))
	require.ErrorContains(t, err, "no recorded digest shows")
}

// Copies that have only logged ticks have states that either one's writes can continue.
func TestAmbiguousChoiceIsAnotherFork(t *testing.T) {
	production, staging := forked(t)
	var ticks, writes string
	for i, w := range []*world{staging, production} {
		w.log, w.states = w.log[:6], w.states[:6]
		w.run()
		w.run(put(string(rune('a' + i))))
		ticks, writes = w.ship(6, 6), w.ship(7, 7)
	}
	c, err := production.follow(ticks)
	require.NoError(t, err)
	require.ErrorContains(t, c.Broken(), "disagree about entry 7")
	production.requireFollows(7, ticks, writes)
}

func TestAgeOfTheLatestPoint(t *testing.T) {
	w := newWorld(t, 5)
	w.base(1)
	w.ship(2, 5)
	c, err := w.catalog(t.Context())
	require.NoError(t, err)
	verifyAfter := func(d time.Duration) error {
		c.listed = at(5).Add(d)
		v, err := c.VerifyLatest(t.Context(), time.Hour, w.newArchive())
		require.NoError(t, err)
		return v.Latest
	}
	require.NoError(t, verifyAfter(time.Hour))
	require.ErrorContains(t, verifyAfter(time.Hour+time.Second), "is 1h0m1s old")
	require.ErrorContains(t, verifyAfter(-time.Hour), "in the future")
}

// If the copy uploads first, production stores only a note.
func TestDisputedHistoryMustBeChosen(t *testing.T) {
	production, staging := forked(t)
	name := staging.ship(6, 9)
	production.dispute(name)
	production.requireStopsAt(latest, 5, "two histories", "did not write", "--history "+path.Base(name)+"")
	staging.requireFollows(9, name)

	require.NoError(t, production.store.Delete(t.Context(), name))
	production.ship(6, 9)
	production.requireRestores(latest, 9)
}

func (w *world) dispute(name string) {
	require.NoError(w.t, w.history().PutNote(w.t.Context(), history.Note{Kind: history.Disputed, Object: name}))
}

// An interrupted backup-resume leaves one entry of production among the copy's segments.
func TestLaterForkDoesNotHideADispute(t *testing.T) {
	production, staging := forked(t)
	production.dispute(staging.ship(6, 9))
	staging.ship(10, 14)
	production.ship(12, 12)
	production.requireStopsAt(latest, 5, "two histories")
}

func TestChosenHistoryThatEndsEarlyWarns(t *testing.T) {
	w, _ := forked(t)
	name := w.ship(6, 9)
	w.dispute(name)
	w.ship(12, 14)
	w.requireFollows(9, name)
	require.Contains(t, w.messages.String(), "this history ends at entry 9")
}

func TestBasesMayPrecedeTheirLogBriefly(t *testing.T) {
	w := newWorld(t, 400)
	w.base(1)
	w.ship(2, 3)
	w.base(6)
	w.base(9)
	require.Empty(t, w.verify().Problems)
	w.base(400)
	require.NotEmpty(t, w.verify().Problems)
}
