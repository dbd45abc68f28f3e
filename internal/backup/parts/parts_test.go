package parts_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// oneDay returns a world with enough archived messages for several parts, and its first node.
func oneDay(t *testing.T) (*world, *node) {
	w := newWorld(t, fsm.GenerationsLevel)
	w.process(day, 50, "a", "a", "b")
	w.nodes[0].archive()
	return w, w.nodes[0]
}

func TestUnchangedPartsAreNeitherReadNorUploadedAgain(t *testing.T) {
	w := newWorld(t, fsm.GenerationsLevel)
	w.process(time.Hour, 1, "sparse")
	w.process(day, 100, slices.Repeat([]string{"a"}, 10)...)
	n, first := w.nodes[0], w.base()
	w.retain("sparse", time.Hour, time.Hour)
	require.Greater(t, len(first), 2)
	w.process(day, 1)
	n.read = 0
	require.Equal(t, names(first), names(w.base()))
	require.Less(t, n.read, w.messages/3)
	require.Empty(t, w.restore(n.State))
}

func TestEarlierLevelsKeepTheirFormat(t *testing.T) {
	w := newWorld(t, fsm.GenerationsLevel-1)
	w.process(day, 10, "a")
	require.Empty(t, w.base())
	require.NotContains(t, string(w.content(w.stored(".manifest")[0])), "parts")
}

func TestNewKeyAloneRestoresTheNextBase(t *testing.T) {
	w, n := oneDay(t)
	for range 2 {
		w.base()
		w.useNewKey()
		w.process(day, 1)
	}
	w.base()
	w.keys = w.keys[1:]
	require.Empty(t, w.restore(n.State))
}

func TestInterruptedBaseResumes(t *testing.T) {
	w, n := oneDay(t)
	w.failPutsAfter(4)
	_, err := w.tryBase(n.State)
	require.ErrorIs(t, err, io.ErrShortWrite)
	completed := w.stored(".part")
	require.Len(t, completed, 2)
	w.store.SetHook(nil)
	w.process(2*day, 1, "a")
	require.Subset(t, names(w.base()), completed)
	require.Empty(t, w.restore(n.State))
}

func TestFailingBasesDoNotFillTheStore(t *testing.T) {
	w, n := oneDay(t)
	w.retain("b", day, day)
	for range 5 {
		w.process(time.Hour, 1)
		w.failPutsAfter(2)
		_, err := w.tryBase(n.State)
		require.Error(t, err)
	}
	require.Len(t, w.stored(".part"), 1)
}

func TestBaseListsNoPartFromALaterIndex(t *testing.T) {
	w, n := oneDay(t)
	earlier := n.Copy()
	w.process(time.Hour, 1)
	w.base()
	list, err := w.tryBase(earlier)
	require.NoError(t, err)
	for _, p := range list {
		require.Equal(t, earlier.Index(), p.Index)
	}
	require.Empty(t, w.verify())
}

func TestCorruptPartIsReportedAvoidedAndReplaced(t *testing.T) {
	for name, corruption := range map[string]func(w *world, name string){
		"flipped": (*world).flipBit,
		"missing": func(w *world, name string) { require.NoError(w.t, w.store.Delete(ctx, name)) },
		"cut":     func(w *world, name string) { require.NoError(w.t, w.store.Put(ctx, name, strings.NewReader("k"))) },
	} {
		t.Run(name, func(t *testing.T) {
			w, n := oneDay(t)
			w.base()
			w.process(day, 10, "a")
			victim := slices.Max(names(w.base()))
			corruption(w, victim)
			require.ErrorContains(t, errors.Join(w.verify()...), victim)
			require.Contains(t, w.restore(n.State), victim)
			w.process(day, 1)
			require.NotContains(t, names(w.base()), victim)
			require.Zero(t, w.prune(time.Hour).Bases, "the first base is the only intact one before the window")
			require.NotContains(t, w.restore(n.State), "the log instead")
		})
	}
}

func TestPartsAreCheckedDailyOrOnRequest(t *testing.T) {
	for wait, strict := range map[time.Duration]bool{day: false, time.Hour: true} {
		w, _ := oneDay(t)
		w.base()
		w.process(day, 1)
		victim := w.base()[0].Name
		w.flipBit(victim)
		w.process(wait, 1)
		w.strict = strict
		require.NotContains(t, names(w.base()), victim)
		require.Len(t, w.catalog().Bases, 1, "a listing shows which bases are lost")
	}
}

func TestPartThatCannotBeReadIsReplaced(t *testing.T) {
	w, _ := oneDay(t)
	victim := w.base()[0].Name
	w.store.SetHook(func(_ context.Context, c storetest.Call) error {
		if c.Op == storetest.Get && c.Name == victim {
			return errors.New("input/output error")
		}
		return nil
	})
	require.NotContains(t, names(w.base()), victim)
}

func TestPartThatVanishesPreventsTheManifest(t *testing.T) {
	w, n := oneDay(t)
	w.store.SetHook(func(_ context.Context, c storetest.Call) error {
		if strings.HasSuffix(c.Name, ".backup") && c.After {
			return w.store.Delete(ctx, w.stored(".part")[0])
		}
		return nil
	})
	_, err := w.tryBase(n.State)
	require.ErrorContains(t, err, "missing")
	require.Empty(t, w.stored(".manifest"))
}

func TestCorruptArchiveDoesNotPoisonLaterBases(t *testing.T) {
	for _, retention := range []time.Duration{14 * day, time.Hour} {
		w, n := oneDay(t)
		sick, q := w.nodes[1], inbox.Queue{ConsumerKey: inbox.ConsumerKey{Name: "a"}, State: inbox.Completed}
		sick.archive()
		sick.rows[q] = slices.Delete(sick.rows[q], 5, 6)
		_, err := w.tryBase(sick.State)
		require.ErrorIs(t, err, inbox.ErrArchiveCorrupt)
		w.retain("b", retention, retention)
		w.process(time.Hour, 1)
		w.base()
		require.Empty(t, w.restore(n.State))
	}
}

func TestDivergedStateDoesNotPoisonLaterBases(t *testing.T) {
	for _, retention := range []time.Duration{14 * day, time.Hour} {
		w, n := oneDay(t)
		other := newWorld(t, fsm.GenerationsLevel)
		other.store, other.messages = w.store, 1000
		other.process(day, 50, "a", "a", "b")
		other.unshipped = nil
		other.base()
		w.retain("b", retention, retention)
		w.process(time.Hour, 1)
		w.unshipped, w.strict = nil, retention < day
		w.base()
		require.Empty(t, w.restore(n.State))
	}
}

func TestExpiredDataLeavesTheStore(t *testing.T) {
	for name, c := range map[string]struct {
		consumer string
		records  time.Duration
		days     int
	}{"most records": {"a", day, 1}, "some records": {"b", day, 14}, "results": {"b", 100 * day, 14}} {
		t.Run(name, func(t *testing.T) {
			w, n := oneDay(t)
			w.retain("a", 100*day, 100*day)
			w.retain("b", 100*day, 100*day)
			first := w.base()
			w.retain(c.consumer, c.records, time.Hour)
			for range c.days {
				require.Subset(t, w.stored(".part"), names(first))
				w.process(day, 1)
				w.base()
				w.prune(time.Hour)
			}
			w.process(day, 1)
			last := w.base()
			require.Equal(t, len(first), w.prune(time.Hour).Parts)
			require.Equal(t, names(last), w.stored(".part"))
			require.Len(t, w.stored(".receipt"), len(last))
			require.Empty(t, w.restore(n.State))
		})
	}
}

func TestPruningSparesPartsThatMayBeNeeded(t *testing.T) {
	for name, c := range map[string]struct {
		hide func(w *world, manifest string)
		kept bool
	}{
		"no manifest":      {func(w *world, m string) { require.NoError(w.t, w.store.Delete(ctx, m)) }, false},
		"corrupt manifest": {(*world).flipBit, true},
		"set aside": {func(w *world, m string) {
			require.NoError(w.t, w.history().SetAside(ctx, w.history().AsideDirectory(w.now()), append(w.stored(".backup"), m)))
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			w, _ := oneDay(t)
			first := names(w.base())
			c.hide(w, w.stored(".manifest")[0])
			w.useNewKey()
			w.process(history.UnlistedPartLife-time.Hour, 1)
			w.base()
			require.Zero(t, w.prune(7*day).Parts)
			w.process(2*time.Hour, 1)
			w.base()
			w.prune(7 * day)
			require.Equal(t, c.kept, slices.Equal(first, w.stored(".part")))
		})
	}
}

func TestSmallPartsAreMerged(t *testing.T) {
	w := newWorld(t, fsm.GenerationsLevel)
	for range 100 {
		w.process(time.Minute, 1, "a")
		require.Less(t, len(w.base()), 30)
		w.prune(time.Second)
	}
	require.Empty(t, w.restore(w.nodes[0].State))
}

func TestEveryKeptBaseRestores(t *testing.T) {
	slow.Sequential(t)
	consumer := rapid.SampledFrom([]string{"a", "bb", "c"})
	duration := rapid.SampledFrom([]time.Duration{time.Minute, time.Hour, day, 3 * day, 20 * day})
	rapid.Check(t, func(t *rapid.T) {
		w, states := newWorld(t, fsm.GenerationsLevel), map[uint64]*fsm.State{}
		oneIn := func(n int, label string) bool { return rapid.IntRange(1, n).Draw(t, label) == n }
		// Few removals per entry leave cursors in the middle of a millisecond.
		w.run(fsm.Command{Kind: fsm.SetSettings, Changes: []fsm.Change{{Setting: fsm.RemovalsPerEntry, Value: rapid.Uint64Range(1, 20).Draw(t, "removals")}}})
		for range slow.Size(6, 16) {
			if records := duration.Draw(t, "retention"); oneIn(2, "retain") {
				w.retain(consumer.Draw(t, "consumer"), records, min(records, duration.Draw(t, "results")))
			}
			w.process(duration.Draw(t, "time"), rapid.IntRange(1, 20).Draw(t, "steps"), rapid.SliceOfN(consumer, 0, 8).Draw(t, "messages")...)
			w.ship()
			n := w.nodes[rapid.IntRange(0, 1).Draw(t, "node")]
			if !oneIn(3, "lag") {
				n.archive()
			}
			if oneIn(10, "key") {
				w.useNewKey()
			}
			if oneIn(4, "interrupt") {
				w.failPutsAfter(rapid.IntRange(0, 5).Draw(t, "uploads"))
			}
			if _, err := w.tryBase(n.State); !errors.Is(err, io.ErrShortWrite) {
				require.NoError(t, err)
				states[n.Index()] = n.Copy()
				require.Empty(t, w.prune(2*day).Corrupt)
			}
			w.store.SetHook(nil)
		}
		if len(states) > 0 {
			bases := w.catalog().Bases
			require.Empty(t, w.restore(states[bases[rapid.IntRange(0, len(bases)-1).Draw(t, "base")].Index]))
			require.Empty(t, w.verify())
		}
	})
}
