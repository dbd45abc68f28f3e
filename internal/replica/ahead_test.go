package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMinClockOffsetAccountsForRoundTripTime(t *testing.T) {
	sent := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	received := sent.Add(100 * time.Millisecond)
	for wall, want := range map[time.Duration]time.Duration{
		0: 0, 50 * time.Millisecond: 0, 100 * time.Millisecond: 0,
		time.Minute:  time.Minute - 100*time.Millisecond,
		-time.Minute: -time.Minute,
	} {
		require.Equal(t, want, minClockOffset(sent.Add(wall), sent, received), "read at %v", wall)
	}
}
