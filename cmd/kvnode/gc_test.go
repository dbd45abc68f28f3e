package main

import (
	"runtime"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestGCPercentLimitsGarbageSize(t *testing.T) {
	t.Parallel()
	for live, limit := range map[uint64]uint64{0: 0, 4 << 20: 12 << 20, 32 << 20: 96 << 20, 432 << 20: 196 << 20, 32 << 30: 8<<30 + 96<<20} {
		require.LessOrEqual(t, live*uint64(gcPercent(live))/100, limit, "%d MiB", live>>20)
	}
	require.Equal(t, 300, gcPercent(0))
	require.GreaterOrEqual(t, gcPercent(1<<40), 25)
}

// This test changes and measures the process-wide heap, so it must not run in parallel with others.
func TestGCPercentTracksLiveHeap(t *testing.T) {
	percent := func() uint64 {
		s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(s)
		return s[0].Value.Uint64()
	}
	adjustGCPercent()
	data := make([]byte, 400<<20)
	require.Eventually(t, func() bool { runtime.GC(); return percent() < 70 }, time.Minute, time.Millisecond)
	runtime.KeepAlive(data)
	require.Eventually(t, func() bool { runtime.GC(); return percent() > 200 }, time.Minute, time.Millisecond)
}
