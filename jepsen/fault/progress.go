//go:build linux

package fault

import (
	"context"
	"time"
)

// progressTimeout limits a wait that keeps making progress.
const progressTimeout = 3 * healthyTimeout

// whileProgressing is like Eventually, but its timeout restarts whenever the progress function
// returns another value. A slow machine therefore prolongs the wait instead of failing it.
func whileProgressing(ctx context.Context, goal string, progress func() int, try func(context.Context) error) error {
	last, since := progress(), time.Now()
	return within(ctx, progressTimeout, goal, func(ctx context.Context) error {
		err := try(ctx)
		if now := progress(); now != last {
			last, since = now, time.Now()
		}
		if err != nil && time.Since(since) > healthyTimeout {
			return misbehaviour("no progress for %v: %v", healthyTimeout, err)
		}
		return err
	})
}
