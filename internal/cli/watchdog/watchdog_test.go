package watchdog

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A child context's deadline must fire even though the watchdog keeps being renewed. Otherwise a
// drill whose duration exceeds the idle timeout would never stop.
func TestChildDeadlineSurvivesWatchdogRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := New(t.Context(), time.Minute)
		defer w.End()
		until, cancel := context.WithTimeout(w, time.Minute+time.Second)
		defer cancel()
		for range 61 {
			require.NoError(t, until.Err())
			time.Sleep(time.Second)
			w.Renew()
		}
		synctest.Wait()
		require.ErrorIs(t, until.Err(), context.DeadlineExceeded)
		require.NoError(t, w.Err(), "the renewed watchdog must not expire")
	})
}
