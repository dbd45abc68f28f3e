package fsm

import (
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/registry"
)

const year2026 = 1_767_225_600_000 // Unix time in milliseconds

// issue applies one entry and returns the revision, fencing token and client ID that it assigns.
func issue(t testing.TB, s *State, wall uint64) [3]uint64 {
	r := mustApply(t, s, &Entry{Wall: wall, Items: []Item{
		unregisteredItem(opCommand(put("k", "v"))),
		unregisteredItem(message(messageCall(inbox.Begin, fmt.Sprint(s.index), "x"))),
		{Kind: ItemRegister, Register: registry.Registration{Verifier: verifierOf(s.index)}},
	}})
	return [3]uint64{responseOf(t, r[0]).Revision, responseOf(t, r[1]).Inbox.Fence, r[2].Client.ID}
}

func requireIncrease(t require.TestingT, before, after [3]uint64, by uint64) {
	for i := range after {
		require.GreaterOrEqual(t, after[i], before[i]+by)
		require.Less(t, after[i], uint64(1)<<53)
	}
}

func TestCountersIncreaseAcrossAnySequenceOfRestores(t *testing.T) {
	slow.Property(t)
	rapid.Check(t, func(rt *rapid.T) {
		s, wall := newInitializedState(t, 0), uint64(year2026)
		backups := []*State{s.Copy()}
		offset := rapid.Uint64Range(0, 1000).Draw(rt, "restores by 0.2.0") * fallbackJump
		s.keys.revision = offset
		s.clients.SetLastID(offset)
		s.inbox.SetFence(offset)
		last := issue(t, s, wall)
		for range 5 {
			backups = append(backups, s)
			s = backups[rapid.IntRange(0, len(backups)-1).Draw(rt, "backup")].Copy()
			s.Restore(rapid.SampledFrom([]string{"test", "copy"}).Draw(rt, "name"), ID{rapid.Byte().Draw(rt, "id")})
			s = restored(t, snapshotOf(t, s))
			// Also test a state that is recovered again before it has applied its first entry.
			backups = append(backups, s.Copy())
			wall += rapid.Uint64Range(1, 3650*day).Draw(rt, "pause")
			next := issue(t, s, wall)
			requireIncrease(rt, last, next, 1)
			last = next
		}
	})
}

func TestCountersJumpOnlyOnce(t *testing.T) {
	s := newInitializedState(t, 0)
	s.Restore("test", ID{1})
	require.EqualValues(t, 3, s.Level())
	first := issue(t, s, year2026)
	next := issue(t, restored(t, snapshotOf(t, s)), year2026+day)
	require.Equal(t, [3]uint64{first[0] + 1, first[1] + 1, first[2] + 1}, next)
}

func TestRestoredCountersExceedSourceClusterDespiteWrongClock(t *testing.T) {
	for _, wall := range []uint64{0, year2026 - day, 10 * year2026, math.MaxUint64} {
		s := newInitializedState(t, 0)
		s.Restore("test", ID{1})
		before := issue(t, s, year2026)
		s.Restore("test", ID{2})
		requireIncrease(t, before, issue(t, s, wall), fallbackJump)
	}
}
