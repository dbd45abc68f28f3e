package grace

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/wire/codes"
)

func TestContextErrorMatchesItsCauseUnlessThatIsAVerdict(t *testing.T) {
	for name, isVerdict := range map[string]bool{
		"ErrStale": true, "ErrConflict": true, "ErrDead": true, "ErrUncertain": true,
		"ErrNotFound": true, "ErrCompareFailed": true, "ErrLockHeld": true, "ErrBelowMin": true, "ErrVersionChanged": true,
		"ErrLockLost": false,
	} {
		sentinel := codes.Sentinel(name, "the cause")
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(fmt.Errorf("another worker: %w", sentinel))
		err := ContextError(ctx)
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorContains(t, err, "the cause")
		require.Equal(t, !isVerdict, errors.Is(err, sentinel), name)
	}
}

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
