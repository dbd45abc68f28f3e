package harness

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLoadKeepsItsRateUntilItIsStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stop := make(chan struct{})
		time.AfterFunc(995*time.Millisecond, func() { close(stop) })
		l := Load{InFlight: 8, Duration: time.Minute, Rate: 100, Stop: stop}
		done, err := l.Run(t.Context(), time.Minute, func(int) Request {
			return func(context.Context, int64) error { return nil }
		})
		require.NoError(t, err)
		require.Equal(t, Outcome{100, 995 * time.Millisecond}, done)
	})
}
