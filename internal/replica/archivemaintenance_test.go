package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func (m *archivingMachine) snapshotTwiceAndCleanUp() {
	for range 2 {
		m.wait(1)
		m.snapshot()
	}
	m.archiver.cleanUp(m.t.Context())
}

func TestScrubYieldsToCleanupAndStillFinishes(t *testing.T) {
	m := newArchivingMachine(t)
	for n := range 4 {
		require.NoError(t, m.finishAndArchive(n))
	}
	m.wait(700)
	require.NoError(t, m.finishAndArchive(4))
	var verified uint64
	expired := false
	require.NoError(t, m.archiver.scrubWith(t.Context(), func(live inbox.Extent, pace func(int) error) error {
		if !expired {
			m.wait(500)
			expired = true
		}
		if err := pace(0); err != nil {
			return err
		}
		m.snapshotTwiceAndCleanUp()
		require.Equal(t, 1, m.rows(), "the expired rows are gone while the scrub runs")
		verified = live.Len()
		return m.stores.Archive.Scrub(live, pace)
	}))
	require.EqualValues(t, 1, verified)
	require.False(t, m.archiveStats().Verified.IsZero())
}

func TestScrubDoesNotRestartUnderSteadyExpiry(t *testing.T) {
	m := newArchivingMachine(t)
	require.NoError(t, m.finishAndArchive(0))
	require.NoError(t, m.archiver.scrubWith(t.Context(), func(live inbox.Extent, pace func(int) error) error {
		m.wait(1500)
		require.NoError(t, m.finishAndArchive(1))
		require.NoError(t, pace(0))
		m.snapshotTwiceAndCleanUp()
		return m.stores.Archive.Scrub(live, pace)
	}))
}
