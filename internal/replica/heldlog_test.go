package replica

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// newHeldLog returns a log of 100 entries with a snapshot at 80. The backup needs entry 10.
func newHeldLog(t *testing.T, entryBytes int) *heldLog {
	l := &heldLog{LogStore: raft.NewInmemStore(), snapshotIndex: func() uint64 { return 80 }}
	data := make([]byte, entryBytes)
	for i := range uint64(100) {
		require.NoError(t, l.StoreLog(&raft.Log{Index: i + 1, Data: data}))
	}
	l.needed.Store(10)
	return l
}

func requireBounds(t *testing.T, l raft.LogStore, first, last uint64) {
	t.Helper()
	gotFirst, gotLast, err := raftguard.Bounds(l)
	require.NoError(t, err)
	require.Equal(t, []uint64{first, last}, []uint64{gotFirst, gotLast})
}

func TestCompactionWaitsForTheBackup(t *testing.T) {
	l := newHeldLog(t, 1)
	require.NoError(t, l.DeleteRange(1, 70))
	require.NoError(t, l.release())
	requireBounds(t, l, 10, 100)
	l.needed.Store(95)
	require.NoError(t, l.release())
	requireBounds(t, l, 71, 100)
}

func TestConflictingEntriesAreNeverHeld(t *testing.T) {
	l := newHeldLog(t, 1)
	require.NoError(t, l.DeleteRange(90, 100))
	require.NoError(t, l.release())
	requireBounds(t, l, 1, 89)
}

func TestHeldLogIsGivenUpAboveItsLimit(t *testing.T) {
	l := newHeldLog(t, maxHeldLogBytes/60)
	require.NoError(t, l.DeleteRange(1, 60))
	requireBounds(t, l, 10, 100)
	require.NoError(t, l.DeleteRange(10, 80))
	requireBounds(t, l, 81, 100)
}
