package budget

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRegistrationIsRateLimitedPerCaller(t *testing.T) {
	var r RegistrationLimiter
	now := time.Now()
	for range RegistrationBurst {
		require.True(t, r.Allow("a", now))
	}
	require.False(t, r.Allow("a", now))
	require.True(t, r.Allow("b", now))
	now = now.Add(time.Second)
	for range RegistrationsPerSecond {
		require.True(t, r.Allow("a", now))
	}
	require.False(t, r.Allow("a", now))

	for i := range 2 * maxRegistrars {
		r.Allow(strconv.Itoa(i), now)
	}
	require.LessOrEqual(t, len(r.callers), maxRegistrars+1)
	now = now.Add(time.Minute) // callers with a full bucket are evicted
	require.True(t, r.Allow("c", now))
	require.Len(t, r.callers, 1)
}
