package progress

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestReportsOncePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports []uint64
		c := NewCounter(func(total uint64) { reports = append(reports, total) })
		for range 9 {
			<-time.After(Interval / 4)
			_, err := c.Write(make([]byte, 10))
			require.NoError(t, err)
		}
		require.Equal(t, []uint64{40, 80}, reports)
		require.EqualValues(t, 90, c.Total())
	})
}
