package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStarvedProcessDoesNotBlameItsDisk(t *testing.T) {
	after := func(samples int, starved time.Duration) SlowDisk {
		var r Replica
		for range samples {
			r.diskSpeed.observe("self", time.Second)
			r.diskSpeed.observe("fast", time.Millisecond)
			r.diskSpeed.observe("similar", time.Second/2)
			r.diskSpeed.sample("self", starved)
		}
		return r.SlowDisk()
	}
	require.Equal(t, SlowDisk{time.Second, []string{"fast"}}, after(slowSamples, time.Millisecond))
	require.Zero(t, after(slowSamples-1, time.Millisecond))
	require.Zero(t, after(100, 300*time.Millisecond))
}

func TestVerySlowDiskIsNoticedAtItsSecondWrite(t *testing.T) {
	var r Replica
	for _, want := range []SlowDisk{{}, {6 * time.Second, []string{"fast"}}} {
		r.diskSpeed.observe("self", 6*time.Second)
		r.diskSpeed.observe("fast", time.Millisecond)
		r.diskSpeed.sample("self", 0)
		require.Equal(t, want, r.SlowDisk())
	}
}
