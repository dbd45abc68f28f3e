package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFollowerThatNeverCatchesUpOnlyDelaysReclaiming(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d diskReclaimer
		d.pressure.Store(int32(DiskFull))
		var minutes []int
		for minute := range 30 {
			if d.due(1, time.Minute, time.Second, true) {
				minutes = append(minutes, minute)
			}
			time.Sleep(time.Minute)
		}
		require.Equal(t, []int{10, 11, 22, 23}, minutes)
		require.True(t, d.due(lowDiskLogBytes, time.Minute, time.Second, true), "the log must not fill the disk")
		require.True(t, d.due(1, maxReclaimPause, 5*time.Second, false))
	})
}
