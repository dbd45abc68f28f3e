package client

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAdmissionLimitFollowsTheWaitForGrants(t *testing.T) {
	const ms = time.Millisecond
	none, limited := admissionLimit{baseline: ms}, admissionLimit{requests: 100, baseline: ms}
	for name, c := range map[string]struct {
		limit             admissionLimit
		took              time.Duration
		inFlight, waiting int
		want              float64
	}{
		"fast":                 {none, 100 * ms, 1000, 0, 0},
		"distant":              {admissionLimit{baseline: 400 * ms}, 500 * ms, 1000, 0, 0},
		"slow":                 {none, 300 * ms, 1000, 0, 999.5},
		"the first response":   {admissionLimit{}, 2 * time.Second, 1000, 0, 0},
		"slow with few calls":  {none, time.Minute, 1, 0, 0},
		"at the minimum":       {admissionLimit{requests: minAdmitted, baseline: ms}, time.Minute, 100, 50, minAdmitted},
		"slow without a queue": {admissionLimit{requests: minAdmitted, baseline: ms}, time.Minute, minAdmitted, 50, minAdmitted + 0.5},
		"still slow":           {limited, 300 * ms, 1000, 50, 99.5},
		"fast, with a backlog": {limited, ms, 100, 50, 100.5},
		"recovered":            {limited, ms, 100, 0, 0},
	} {
		require.InDelta(t, c.want, c.limit.after(c.took, c.inFlight, c.waiting).requests, 0, name)
	}
}

func TestAdmissionLimitStartsWithoutAResponse(t *testing.T) {
	none := admissionLimit{baseline: time.Millisecond}
	require.Equal(t, none, none.afterSilence(tolerableWait, 100))
	require.Equal(t, none, none.afterSilence(time.Minute, minAdmitted))
	require.False(t, none.afterSilence(time.Second, 100).admits(100))
}

func TestAdmissionsLetABacklogEnterInOrderOrAtHalfOfItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &admissions{limit: admissionLimit{requests: 1}}
		first := a.enter(t.Context())
		var lastAdmitted atomic.Int64
		for place := range int64(2) {
			go func() {
				a.enter(t.Context())
				lastAdmitted.Store(place + 1)
			}()
			synctest.Wait()
		}

		hurried, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		entered := a.enter(hurried)
		require.Equal(t, 5*time.Second, entered.Sub(first))
		a.leave(entered, false)

		for want := range int64(3) {
			synctest.Wait()
			require.Equal(t, want, lastAdmitted.Load())
			a.leave(first, false)
		}
		require.Zero(t, a.inFlight)
	})
}
