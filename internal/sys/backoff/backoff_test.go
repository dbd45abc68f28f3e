package backoff

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBackoffDoublesUpToItsLimit(t *testing.T) {
	b := New(50*time.Millisecond, 2*time.Second)
	for n, want := range []time.Duration{50, 100, 200, 400, 800, 1600, 2000, 2000} {
		for range 50 {
			d := b.Delay(n)
			require.GreaterOrEqual(t, d, want*time.Millisecond/2)
			require.LessOrEqual(t, d, want*time.Millisecond)
		}
	}
	require.LessOrEqual(t, b.Delay(1<<40), 2*time.Second)
	require.GreaterOrEqual(t, New(6*time.Hour, 24*time.Hour).Delay(19), 12*time.Hour, "no overflow")
}
