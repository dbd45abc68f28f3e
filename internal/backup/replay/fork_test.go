package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
)

// forked returns a cluster and its copy, which share a store, their terms, and the entries up to 5.
func forked(t *testing.T) (production, staging *world) {
	production = newWorld(t, 5)
	production.base(1)
	production.ship(2, 5)
	staging = &world{t: t, store: production.store, log: slices.Clone(production.log),
		states: slices.Clone(production.states), skew: time.Millisecond}
	production.putUpTo(30)
	for staging.last() < 30 {
		staging.run(put(fmt.Sprint("test", staging.last())))
	}
	return production, staging
}

func TestTwoHistoriesAreNeverRestoredSilently(t *testing.T) {
	for name, write := range map[string]func(production, staging *world){
		"the copy has the newest base": func(p, s *world) { p.ship(6, 9); s.ship(6, 8, 14); s.base(12) },
		"the copy stored only a base":  func(p, s *world) { p.ship(6, 9); s.base(9) },
		"its base is inside a segment": func(p, s *world) { p.ship(6, 9); s.base(8); s.ship(10, 14); s.base(14) },
		"both stored only bases":       func(p, s *world) { p.base(9); s.base(9) },
		"the segments interleave":      func(p, s *world) { p.ship(6, 8, 12); s.ship(6, 10, 14) },
		"the fork needs an older key": func(p, s *world) {
			key, _ := age.GenerateX25519Identity()
			p.recipients = []age.Recipient{key.Recipient()}
			p.ship(6, 9)
			s.ship(6, 14)
			s.base(14)
		},
	} {
		t.Run(name, func(t *testing.T) {
			production, staging := forked(t)
			write(production, staging)
			for _, target := range []Target{latest, toIndex(9), toRevision(8), toTime(at(9))} {
				production.requireFails(target, "two histories", "--history")
			}
			production.requireStopsAt(latest, 5)
			require.ErrorContains(t, errors.Join(production.verify().Problems...), "two histories")
		})
	}
}

// A state that was loaded from a snapshot has the highest time of any entry, not that of the last.
func TestBaseDatedByAnEarlierEntryIsNoFork(t *testing.T) {
	w := newWorld(t, 2)
	w.skew = time.Hour
	w.putUpTo(3)
	w.skew = 0
	w.putUpTo(5)
	w.base(5)
	w.ship(2, 5)
	loaded, _, err := w.restore(t.Context(), latest)
	require.NoError(t, err)
	require.NotEqual(t, w.states[5].EntryWall(), loaded.EntryWall())
	w.baseOf(loaded)
	require.Empty(t, w.verify().Problems)
}

func TestBaseDatedByAnEarlierEntryIsNoForkInsideASegment(t *testing.T) {
	for _, ends := range [][]uint64{{9}, {3, 9}, {4, 9}, {5, 9}} {
		w := newWorld(t, 2)
		w.skew = time.Hour
		w.putUpTo(4)
		w.skew = 0
		w.putUpTo(9)
		w.base(6)
		loaded, _, err := w.restore(t.Context(), latest)
		require.NoError(t, err)
		w.baseOf(loaded)
		w.ship(2, ends...)
		w.requireRestores(latest, 9)
	}
}

func TestWrongRevisionOfADivergedNodeIsNoFork(t *testing.T) {
	w := newWorld(t, 9)
	w.base(1)
	w.shipAs(2, 5, &history.Checkpoint{Revision: 1000, Digest: 1})
	w.ship(6, 9)
	w.requireRestores(latest, 9)
}

func TestFallingTermIsAFork(t *testing.T) {
	production, staging := forked(t)
	production.log[6].Term = 2
	production.ship(6, 6)
	staging.base(9)
	production.requireFails(latest, "two histories")
}

// A bucket denies access to the objects that it has moved to cold storage.
func TestUnreadableOldObjectsDoNotPreventARestore(t *testing.T) {
	w := newWorld(t, 9)
	w.base(3)
	old := []string{manifestOf(w.base(1)), w.ship(2, 5)}
	w.base(7)
	w.ship(6, 9)
	w.store.SetHook(func(_ context.Context, call storetest.Call) error {
		if call.Op == storetest.Get && slices.Contains(old, call.Name) {
			return objectstore.ErrDenied
		}
		return nil
	})
	w.requireRestores(latest, 9)
	require.Contains(t, w.messages.String(), "access denied")
}

func TestHistoryThatWasSetAsideIsMentioned(t *testing.T) {
	production, staging := forked(t)
	directory := staging.history().AsideDirectory(at(9))
	require.NoError(t, staging.history().SetAside(t.Context(), directory, []string{production.ship(6, 9)}))
	staging.ship(6, 8)
	staging.requireRestores(latest, 8)
	require.Contains(t, staging.messages.String(), "aside/")
}

func TestSuccessorIsReportedIfItsListingFails(t *testing.T) {
	w := newWorld(t, 5)
	w.base(5)
	c, err := w.catalog(t.Context())
	require.NoError(t, err)
	next := w.states[5].Copy()
	next.Restore("shop", fsm.ID{0xc2})
	_, err = history.New(w.store, next.ClusterID(), nil).PutBase(t.Context(), next, at(6), strings.NewReader("state"))
	require.NoError(t, err)
	w.store.SetHook(func(_ context.Context, call storetest.Call) error {
		if strings.Contains(call.Name, "/log/") {
			return objectstore.ErrDenied
		}
		return nil
	})
	relatives, err := c.reader.Relatives(t.Context(), c)
	require.ErrorIs(t, err, objectstore.ErrDenied)
	require.Len(t, relatives, 1)
	require.True(t, relatives[0].Successor)
}

func TestVerifyFindsDamageThatALaterBaseHides(t *testing.T) {
	for i, problem := range []string{"entry 5 is missing", "the backup file of"} {
		w := newWorld(t, 12)
		objects := []string{w.ship(2, 4, 6), w.base(1)}
		w.base(9)
		require.Empty(t, w.verify().Problems, "the log has not reached the base yet")
		w.ship(7, 12)
		require.NoError(t, w.store.Delete(t.Context(), objects[i]))
		require.ErrorContains(t, errors.Join(w.verify().Problems...), problem)
	}
}

func TestVerifyOffersNoEarlierPointIfTheLatestRestores(t *testing.T) {
	w := newWorld(t, 9)
	w.base(1)
	emptied := w.ship(2, 4, 6)
	require.NoError(t, w.store.Put(t.Context(), emptied, strings.NewReader("")))
	require.ErrorContains(t, errors.Join(w.verify().Problems...), "--to-index 4")
	w.ship(7, 9)
	w.base(9)
	problems := errors.Join(w.verify().Problems...)
	require.ErrorContains(t, problems, emptied)
	require.NotContains(t, problems.Error(), "--to-index")
}

func TestListingWarnsOfAnEmptySegment(t *testing.T) {
	w := newWorld(t, 4)
	emptied := w.ship(2, 4)
	require.NoError(t, w.store.Put(t.Context(), emptied, strings.NewReader("")))
	_, err := w.catalog(t.Context())
	require.NoError(t, err)
	require.Contains(t, w.messages.String(), emptied)
}

func TestVerifyStartsAgainAfterPruning(t *testing.T) {
	w := newWorld(t, 9)
	old, segment := w.base(1), w.ship(2, 5)
	w.base(5)
	w.ship(6, 9)
	var once sync.Once
	w.store.SetHook(func(ctx context.Context, call storetest.Call) (err error) {
		if call.Op == storetest.Get && call.Name == old {
			once.Do(func() { err = w.store.Delete(ctx, manifestOf(old), old, segment) })
		}
		return err
	})
	require.Empty(t, w.verify().Problems)
	require.Contains(t, w.messages.String(), "starting again")
}

func TestNewKeyAloneRestoresTheLatestPoint(t *testing.T) {
	old, _ := age.GenerateX25519Identity()
	current, _ := age.GenerateX25519Identity()
	w := newWorld(t, 9)
	w.recipients = []age.Recipient{old.Recipient()}
	w.base(1)
	w.base(5)
	w.ship(2, 6)
	w.recipients, w.keys = []age.Recipient{current.Recipient()}, history.Keys{current}
	w.base(5)
	w.ship(6, 9)
	w.requireRestores(latest, 9)
}
