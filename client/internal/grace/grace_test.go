package grace

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestEachAttemptOfASharedContextGetsAWholePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shared Shared
		defer shared.Close()
		ctx, stop := context.WithCancel(t.Context())
		first, cancel := shared.Extend(ctx)
		cancel()
		second, _ := shared.Extend(ctx)
		require.Same(t, first, second)

		stop()
		start := time.Now()
		time.Sleep(Period / 2)
		late, cancel := shared.Extend(ctx)
		defer cancel()
		<-second.Done()
		require.Equal(t, Period, time.Since(start))
		<-late.Done()
		require.Equal(t, Period*3/2, time.Since(start))
	})
}
