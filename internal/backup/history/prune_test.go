package history

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const day = 24 * time.Hour

// daily stores a segment and a base on each of five days. They end at the indexes 10 to 50.
func daily(t *testing.T) (store *storetest.Memory, h *History, bases []Base) {
	store = storetest.NewMemory()
	h = New(store, cluster, nil)
	for last := uint64(10); last <= 50; last += 10 {
		time.Sleep(day)
		_, err := h.PutSegment(t.Context(), ticks(last-9, last), nil)
		require.NoError(t, err)
		bases = append(bases, putBase(t, h, last, time.Now()))
	}
	return store, h, bases
}

func requireStored(t *testing.T, h *History, wantBases, wantSegments []uint64) {
	t.Helper()
	all, err := h.AllBases(t.Context())
	require.NoError(t, err)
	var bases, lasts []uint64
	for _, b := range all {
		bases = append(bases, b.Index)
	}
	for _, s := range segments(t, h, 0) {
		lasts = append(lasts, s.Last)
	}
	require.Equal(t, [][]uint64{wantBases, wantSegments}, [][]uint64{bases, lasts})
}

func TestPruneKeepsOnlyWhatTheWindowNeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, bases := daily(t)
		require.NoError(t, store.Delete(t.Context(), bases[0].ManifestName()))
		p, err := h.Prune(t.Context(), time.Now(), day+time.Hour)
		require.NoError(t, err)
		require.Equal(t, []int{2, 3}, []int{p.Bases, p.Segments})
		requireStored(t, h, []uint64{30, 40, 50}, []uint64{40, 50})

		_, err = h.Prune(t.Context(), time.Now(), 0)
		require.NoError(t, err)
		requireStored(t, h, []uint64{50}, []uint64{50})
	})
}

func TestPruneKeepsAnOlderBaseForACorruptOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, bases := daily(t)
		require.NoError(t, store.Put(t.Context(), bases[3].Name, strings.NewReader("the content of a vase")))
		p, err := h.Prune(t.Context(), time.Now(), day)
		require.NoError(t, err)
		require.Equal(t, []string{bases[3].Name}, p.Corrupt)
		requireStored(t, h, []uint64{30, 40, 50}, []uint64{40, 50})
	})
}

func TestPruneWaitsUntilTheClocksAgree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, _ := daily(t)
		before := store.Objects()
		_, err := h.Prune(t.Context(), time.Now().Add(time.Hour), day)
		require.ErrorIs(t, err, ErrClocksDiffer)
		require.Equal(t, before, store.Objects())

		store.SetClockOffset(365 * day)
		putBase(t, h, 50, time.Now())
		store.SetClockOffset(0)
		_, err = h.Prune(t.Context(), time.Now(), day)
		require.NoError(t, err)
		requireStored(t, h, []uint64{40, 50, 50}, []uint64{50})
	})
}

// pruneModel drives a history with random faults, and knows the true time of every index.
type pruneModel struct {
	t       *testing.T
	random  *rand.Rand
	store   *storetest.Memory
	history *History
	window  time.Duration
	// Either the store's clock or the nodes' clocks are wrong from time to time.
	storeIsWrong bool

	written []time.Time // by index
	corrupt map[string]bool
	foreign []string
	deleted int
}

func TestPruneKeepsEveryPointInTheWindow(t *testing.T) {
	deleted := 0
	for seed := range uint64(slow.Cases(t, 150)) {
		synctest.Test(t, func(t *testing.T) {
			m := &pruneModel{t: t, random: rand.New(rand.NewPCG(seed, 0)), store: storetest.NewMemory(), storeIsWrong: seed%2 == 0,
				window: time.Duration(1+seed%5) * 4 * time.Minute, written: []time.Time{time.Now()}, corrupt: map[string]bool{}}
			m.history = New(m.store, cluster, nil)
			for range 25 {
				m.step()
			}
			deleted += m.deleted
		})
	}
	require.NotZero(t, deleted)
}

func (m *pruneModel) chance(n int) bool { return m.random.IntN(n) == 0 }

func (m *pruneModel) skew() time.Duration {
	skews := []time.Duration{0, 0, 0, 9 * time.Minute, -9 * time.Minute, 30 * day, -30 * day}
	return skews[m.random.IntN(len(skews))]
}

// now reads a node's clock.
func (m *pruneModel) now() time.Time {
	if m.storeIsWrong {
		m.store.SetClockOffset(m.skew())
		return time.Now()
	}
	return time.Now().Add(m.skew())
}

// behind returns an index that is at most three before the given one.
func (m *pruneModel) behind(index uint64) uint64 { return index - m.random.Uint64N(min(index, 4)) }

func (m *pruneModel) step() {
	first := uint64(len(m.written))
	for range 1 + m.random.IntN(3) {
		time.Sleep(time.Duration(m.random.IntN(120)) * time.Second)
		m.written = append(m.written, time.Now())
	}
	last := uint64(len(m.written) - 1)
	for range []int{0, 1, 1, 1, 1, 1, 2, 2}[m.random.IntN(8)] { // a hole, or overlaps
		s, err := m.history.PutSegment(background, ticks(m.behind(first), last), nil)
		require.NoError(m.t, err)
		m.maybeAddForeign(s.Name)
	}
	for range m.random.IntN(3) {
		m.addBase(m.behind(last))
	}
	m.prune()
}

func (m *pruneModel) maybeAddForeign(ours string) {
	if m.chance(8) {
		other := strings.Replace(ours, m.history.Prefix(), New(nil, fsm.ID{2}, nil).Prefix(), 1)
		for _, name := range []string{ours + ".bak", other} {
			m.foreign = append(m.foreign, name)
			require.NoError(m.t, m.store.Put(background, name, strings.NewReader("foreign")))
		}
	}
}

func (m *pruneModel) addBase(index uint64) {
	b := putBase(m.t, m.history, index, m.now())
	m.maybeAddForeign(b.Name)
	part := []string{b.Name, b.ManifestName()}[m.random.IntN(2)]
	switch {
	case m.chance(6):
		m.corrupt[b.Name] = true
		require.NoError(m.t, m.store.Put(background, part, strings.NewReader("corrupt")))
	case m.chance(6):
		require.NoError(m.t, m.store.Delete(background, part))
	}
}

// reaches returns the range of indexes that each intact base can restore, and the last segment.
func (m *pruneModel) reaches() (map[string][2]uint64, Segment) {
	bases, err := m.history.Bases(background)
	require.NoError(m.t, err)
	reaches, log := map[string][2]uint64{}, append([]Segment{{}}, segments(m.t, m.history, 0)...)
	for _, b := range slices.DeleteFunc(bases, func(b Base) bool { return m.corrupt[b.Name] }) {
		end := b.Index
		for _, s := range log {
			if s.First <= end+1 {
				end = max(end, s.Last)
			}
		}
		reaches[b.Name] = [2]uint64{b.Index, end}
	}
	return reaches, log[len(log)-1]
}

// prune runs a Prune that may fail at any request, and that others may overtake at any request.
func (m *pruneModel) prune() {
	before, lastSegment := m.reaches()
	objects, running := len(m.store.Objects()), 0
	run := func() {
		running++
		_, _ = m.history.Prune(background, m.now(), m.window) // a failure must be as safe as a success
		running--
	}
	m.store.SetHook(func(context.Context, storetest.Call) error {
		if running < 3 && m.chance(15) {
			run()
		}
		if m.chance(40) {
			return errors.New("interrupted")
		}
		return nil
	})
	run()
	m.store.SetHook(nil)
	m.deleted += objects - len(m.store.Objects())
	m.check(before, lastSegment)
}

func (m *pruneModel) check(before map[string][2]uint64, lastSegment Segment) {
	after, last := m.reaches()
	require.Equal(m.t, lastSegment, last)
	for name, reach := range after {
		require.Equal(m.t, before[name], reach, "%s has lost its log", name)
	}
	restorable := func(reaches map[string][2]uint64, index uint64) bool {
		return slices.ContainsFunc(slices.Collect(maps.Values(reaches)), func(r [2]uint64) bool { return r[0] <= index && index <= r[1] })
	}
	// The oldest point in the window is the last entry that was written before it.
	for index := uint64(len(m.written) - 1); index > 0; index-- {
		require.Equal(m.t, restorable(before, index), restorable(after, index), "index %d", index)
		if !m.written[index].After(time.Now().Add(-m.window)) {
			break
		}
	}
	objects := m.store.Objects()
	for _, name := range m.foreign {
		require.True(m.t, slices.ContainsFunc(objects, func(o objectstore.Object) bool { return o.Name == name }), name)
	}
}
