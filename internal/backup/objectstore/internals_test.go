package objectstore

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestCallsToAHungMountFailAndDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m mount
		var started atomic.Int32
		repaired := make(chan struct{})
		call := func() error { started.Add(1); <-repaired; return nil }
		for range 100 {
			require.ErrorIs(t, m.run(t.Context(), call), ErrUnreachable)
			synctest.Wait()
		}
		require.EqualValues(t, maxAbandoned, started.Load())

		waiting := make(chan error)
		go func() { waiting <- m.run(t.Context(), call) }()
		synctest.Wait()
		close(repaired)
		require.NoError(t, <-waiting)
	})
}

func TestA100GBObjectFitsIntoEqualPartsOfModestSize(t *testing.T) {
	parts := 0
	for total := int64(0); total < 100<<30; total += int64(partSize(parts)) {
		parts++
		require.Equal(t, 16<<20, partSize(parts))
	}
	require.Less(t, parts, maxParts)
}
