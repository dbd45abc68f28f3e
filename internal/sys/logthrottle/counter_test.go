package logthrottle

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCounterWarnsAfterTenfoldGrowthOrAnHour(t *testing.T) {
	var c Counter
	var warned []int64
	for minute := range int64(150) {
		if count, warn := c.add(time.Unix(60*minute, 0)); warn {
			warned = append(warned, count)
		}
	}
	require.Equal(t, []int64{1, 10, 70, 130}, warned)
}
