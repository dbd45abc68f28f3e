//go:build linux

package fault

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWaitFailsOnlyWithoutProgressOrAtItsLimit(t *testing.T) {
	const never = 24 * time.Hour
	for name, c := range map[string]struct{ progressEnds, succeeds, want time.Duration }{
		"slow":    {never, 2 * healthyTimeout, 2 * healthyTimeout},
		"stalled": {time.Minute, never, time.Minute + healthyTimeout},
		"endless": {never, never, progressTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			progress := func() int { return int(min(time.Since(start), c.progressEnds).Minutes()) }
			err := whileProgressing(t.Context(), "finish", progress, func(context.Context) error {
				if time.Since(start) < c.succeeds {
					return errors.New("not yet")
				}
				return nil
			})
			_, violated := errors.AsType[*Misbehaviour](err)
			require.Equal(t, c.succeeds == never, violated, "%s: %v", name, err)
			require.Equal(t, c.want, time.Since(start).Round(time.Second), name)
		})
	}
}
