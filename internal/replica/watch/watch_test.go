package watch

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// source feeds a hub from a real state machine, and keeps every event for comparison.
type source struct {
	t       require.TestingT
	hub     *Hub
	state   *fsm.State
	pending []fsm.Mutation
	all     []fsm.Event
}

func newSource(t require.TestingT, historyBytes int) *source {
	s := &source{t: t, hub: NewHub(historyBytes), state: fsm.New()}
	s.apply(fsm.Item{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{ClusterName: "c", Settings: fsm.DefaultSettings().ForGenesis()}})
	return s
}

func (s *source) apply(item fsm.Item) {
	_, err := s.state.Apply(s.state.Index()+1, 1, (&fsm.Entry{Items: []fsm.Item{item}}).Encode(nil))
	require.NoError(s.t, err)
	s.pending = append(s.pending, s.state.Mutations()...)
	for _, m := range s.state.Mutations() {
		s.all = slices.AppendSeq(s.all, m.Events)
	}
}

func (s *source) write(ops ...fsm.Op) {
	s.apply(fsm.Item{Kind: fsm.ItemUnregistered, Command: (&fsm.Command{Kind: fsm.Transaction, Txn: fsm.Txn{Then: ops}}).Encode()})
}

func (s *source) publish() {
	s.hub.record(update{s.pending, s.state.Revision()})
	s.pending = nil
}

// installSnapshot publishes the current state, but omits the mutations that led to it.
func (s *source) installSnapshot() {
	s.pending = nil
	s.publish()
}

func (s *source) watch(keys Range, after uint64) *Watcher {
	w, err := s.hub.Watch(keys, after)
	require.NoError(s.t, err)
	return w
}

func (s *source) expected(keys Range, after, upTo uint64) (events []fsm.Event) {
	for _, e := range s.all {
		if e.Revision > after && e.Revision <= upTo && keys.contains(e.Key()) {
			events = append(events, e)
		}
	}
	return events
}

func put(key string, size int) fsm.Op {
	return fsm.Op{Kind: fsm.Put, Key: []byte(key), Value: []byte(strings.Repeat("v", size))}
}

func isReady(w *Watcher) bool { return len(w.Ready()) > 0 }

func next(w *Watcher) (Batch, error) {
	if isReady(w) {
		<-w.Ready()
	}
	return w.Next(nil)
}

// follower reads from a watcher as a client would, and checks each complete batch.
type follower struct {
	*Watcher
	revision uint64
	partial  []fsm.Event
	gone     bool
	// hesitates makes the follower return every other batch unread, as when memory is short.
	hesitates bool
}

func (f *follower) step(s *source) {
	b, err := next(f.Watcher)
	if f.gone = errors.Is(err, ErrHistoryGone); f.gone {
		return
	}
	require.NoError(s.t, err)
	require.True(s.t, b.Large == EventID{} || len(b.Events) == 1, "a large event must have its own batch")
	if f.hesitates = !f.hesitates; f.hesitates && len(b.Events) > 0 {
		f.Unread()
		return
	}
	if f.partial = append(f.partial, b.Events...); !b.Partial {
		require.GreaterOrEqual(s.t, b.Revision, f.revision)
		require.True(s.t, slices.Equal(s.expected(f.keys, f.revision, b.Revision), f.partial), "revisions %d to %d", f.revision, b.Revision)
		f.revision, f.partial = b.Revision, nil
	}
}

func TestWatchersGetExactlyTheEventsInTheirRangeOrAnError(t *testing.T) {
	key := rapid.StringMatching(`[ab]{1,3}`)
	op := rapid.Custom(func(t *rapid.T) fsm.Op {
		if rapid.IntRange(0, 5).Draw(t, "kind") == 0 {
			return fsm.Op{Kind: fsm.DeleteRange, Key: []byte(key.Draw(t, "start"))}
		}
		return put(key.Draw(t, "key"), rapid.SampledFrom([]int{1, 1, 30_000, 60_000}).Draw(t, "size"))
	})
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.SampledFrom([]int{200_000, 1 << 30}).Draw(t, "history")
		s, installed := newSource(t, limit), false
		var followers []*follower
		t.Repeat(map[string]func(*rapid.T){
			"write":   func(t *rapid.T) { s.write(rapid.SliceOfN(op, 1, 4).Draw(t, "ops")...) },
			"publish": func(*rapid.T) { s.publish() },
			"install": func(t *rapid.T) {
				if rapid.IntRange(0, 9).Draw(t, "rarely") == 5 {
					installed = true
					s.installSnapshot()
				}
			},
			"watch": func(t *rapid.T) {
				start := key.Draw(t, "start")
				keys := Range{start, rapid.SampledFrom([]string{"", start + "\x00", start + "c", "bc"}).Draw(t, "end")}
				after := rapid.Uint64Range(s.hub.Stats().OldestRevision, s.state.Revision()).Draw(t, "after")
				followers = append(followers, &follower{Watcher: s.watch(keys, after), revision: after})
			},
			"read": func(t *rapid.T) {
				for _, f := range followers {
					if rapid.Bool().Draw(t, "reads") {
						f.step(s)
					}
				}
			},
			"": func(t *rapid.T) { require.LessOrEqual(t, s.hub.Stats().HistoryBytes, limit) },
		})
		s.publish()
		for _, f := range followers {
			for !f.gone && isReady(f.Watcher) {
				f.step(s)
			}
			require.True(t, !f.gone || installed || limit < 1<<30, "the history was sufficient")
			require.True(t, f.gone || len(s.expected(f.keys, f.revision, s.state.Revision())) == 0, "the watcher was not woken")
			f.Close()
		}
		require.Empty(t, s.hub.waiting.byPrefix)
		require.Empty(t, s.hub.waiting.lengths)
	})
}

func TestHistoryEvictionFailsSlowWatcherButNotIdleOne(t *testing.T) {
	s := newSource(t, 64<<10)
	idle, slow := s.watch(Range{"idle", "idlf"}, 0), s.watch(Range{"busy", "busz"}, 0)
	for _, w := range []*Watcher{idle, slow} {
		_, err := next(w)
		require.NoError(t, err)
	}
	for range 200 {
		s.write(put("busy", 1000))
		s.publish()
	}
	require.False(t, isReady(idle))
	_, err := next(slow)
	require.ErrorIs(t, err, ErrHistoryGone)
	_, err = s.hub.Watch(Range{}, 1)
	require.ErrorIs(t, err, ErrHistoryGone)

	s.write(put("idle", 1))
	s.publish()
	b, err := next(idle)
	require.NoError(t, err)
	require.Equal(t, s.all[200:], b.Events)
}

func TestWatchersGetErrHistoryGoneAfterSnapshotInstall(t *testing.T) {
	s := newSource(t, 1<<20)
	w := s.watch(Range{}, 0)
	_, err := next(w)
	require.NoError(t, err)
	s.write(put("k", 1))
	s.installSnapshot()
	require.True(t, isReady(w))
	_, err = next(w)
	require.ErrorIs(t, err, ErrHistoryGone)
}

func TestHugeDeletionResetsOnlyWatchersOfDeletedKeys(t *testing.T) {
	s := newSource(t, 64<<10)
	for i := range 2000 {
		s.write(put(fmt.Sprint("big/", i), 1))
	}
	s.publish()
	after := s.state.Revision()
	affected, other := s.watch(Range{"big/7", "big/8"}, after), s.watch(Range{"small", ""}, after)
	_, err := next(affected)
	require.NoError(t, err)
	s.write(put("small", 1))
	s.write(fsm.Op{Kind: fsm.DeleteRange, Key: []byte("big/"), End: []byte("big0")})
	s.write(put("small", 2))
	s.publish()

	require.True(t, isReady(affected))
	_, err = next(affected)
	require.ErrorIs(t, err, ErrHistoryGone)
	b, err := next(other)
	require.NoError(t, err)
	require.Len(t, b.Events, 2)
}

func TestAllKeysInRangeShareItsPrefix(t *testing.T) {
	text := rapid.Map(rapid.SliceOfN(rapid.SampledFrom([]byte{0, 1, 2, 0xfe, 0xff}), 0, 3), func(b []byte) string { return string(b) })
	rapid.Check(t, func(t *rapid.T) {
		r, key := Range{text.Draw(t, "start"), text.Draw(t, "end")}, text.Draw(t, "key")
		require.True(t, !r.contains(key) || strings.HasPrefix(key, r.prefix()))
	})
	require.Equal(t, "jobs/", Range{"jobs/", "jobs0"}.prefix())
	require.Equal(t, "key", Range{"key", "key\x00"}.prefix())
}

func TestBacklogIsBounded(t *testing.T) {
	slow.Test(t)
	synctest.Test(t, func(t *testing.T) {
		s := newSource(t, 1<<30)
		w := s.watch(Range{}, 0)
		for range 2 * maxBacklogBytes >> 20 {
			s.write(put("k", 1<<20))
			s.hub.Publish(s.pending, s.state.Revision())
			s.pending, s.all = nil, nil
		}
		go s.hub.Run(t.Context())
		synctest.Wait()
		require.Less(t, s.hub.Stats().HistoryBytes, maxBacklogBytes+2<<20)
		_, err := next(w)
		require.ErrorIs(t, err, ErrHistoryGone)
	})
}
