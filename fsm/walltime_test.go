package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// process completes a message in an entry from a leader whose clock is ahead by the given amount.
func (w *clockWorld) process(ahead uint64, key string) {
	require.Equal(w.t, inbox.Processed, w.lead(ahead, message(messageCall(inbox.Process, key, ""))).Inbox.Status)
}

func (w *clockWorld) wallOf(key string) uint64 { return w.s.WallAt(w.record(key).Since) }

func TestWallTimesSurviveOutagesAndRestores(t *testing.T) {
	w := newClockWorld(t, 0, 0)
	want := map[string]uint64{}
	process := func(key string) {
		w.process(0, key)
		want[key] = w.real
	}
	process("first")
	for range 10 {
		w.tick(0)
	}
	process("before the outage")
	require.Len(t, w.s.anchors.list, 1)
	w.real += 30 * second // the next leader resumes at the same cluster time
	process("after the outage")
	w.reload()
	w.s.Restore("other", ID{1})
	w.real += day
	process("after the restore")
	w.reload()
	for key, wall := range want {
		require.Equal(t, wall, w.wallOf(key), key)
	}
}

func TestWallTimesAreUnknownBeforeTheirFeatureLevel(t *testing.T) {
	w := clockWorld{world: *newWorld(t), real: 1000 * day}
	w.apply(&Entry{NewLevel: wallTimeLevel - 1, Wall: w.real})
	w.process(0, "old")
	require.Zero(t, w.s.anchors)
	w.real += hour
	w.apply(&Entry{NewLevel: wallTimeLevel, Wall: w.real})
	w.process(0, "new")
	require.Zero(t, w.wallOf("old"))
	require.Equal(t, w.real, w.wallOf("new"))
}

func TestPausesWithoutInboxChangesShareOneAnchor(t *testing.T) {
	w := newClockWorld(t, 0, 0)
	w.process(0, "m")
	then, earlier := w.real, w.s.Copy()
	for range 10 {
		w.real += minute
		w.lead(0, opCommand(put("k", "v")))
	}
	require.Len(t, w.s.anchors.list, 2)
	require.Equal(t, then, w.wallOf("m"))
	require.Equal(t, []anchor{{1, then}}, earlier.anchors.list)
}

func TestFullAnchorTableForgetsTheOldestWallTime(t *testing.T) {
	w := newClockWorld(t, 0, 0)
	for i := range 2 {
		w.real += minute
		w.process(0, fmt.Sprint(i))
	}
	list := w.s.anchors.list
	for len(list) < maxAnchors {
		w.s.time++
		list = append(list, anchor{w.s.time, w.real})
	}
	w.s.anchors = newAnchors(list, 0)
	w.real += minute
	w.process(0, "2")
	w.reload()
	require.Len(t, w.s.anchors.list, maxAnchors)
	require.Equal(t, []uint64{0, w.real - minute, w.real}, []uint64{w.wallOf("0"), w.wallOf("1"), w.wallOf("2")})
}

func TestResetClockMarkForgetsTheWallTimesOfAWrongClock(t *testing.T) {
	w := newClockWorld(t, 0, 0)
	start := w.real
	w.process(0, "before")
	w.tick(day)
	w.process(day, "during")
	w.tick(0)
	w.process(0, "after")
	earlier := w.s.Copy()
	w.reset()
	w.reload()
	require.Equal(t, []uint64{start, 0, w.real}, []uint64{w.wallOf("before"), w.wallOf("during"), w.wallOf("after")})
	require.Equal(t, start+second+day, earlier.WallAt(w.record("during").Since))
}
