package recipes

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/kvonce/kvonce/client"
)

// Hourly tries to complete job once in each hour, on any instance that calls it, until ctx is done.
// It does not catch up on past hours. A run that fails or crashes may have had side effects, so it waits
// for an operator, unless its error is wrapped with [client.NotSent]. If the job is safe to repeat,
// remove WithExternal from runHour.
// Runs are remembered for 14 days by default, so raise the consumer's retention for a longer period.
//
// The job must take its hour from w.Message.Key instead of the clock, and stop when its context is
// done. To make up for a missed hour, call runHour with a time in it. A late run can overlap the
// next hour's, unless the job takes a lock.
func Hourly(ctx context.Context, c *client.Client, name string, job client.Handler) {
	for ctx.Err() == nil {
		err := runHour(ctx, c, name, time.Now(), job)
		if err != nil && !errors.Is(err, client.ErrInProgress) && ctx.Err() == nil {
			slog.Error("scheduled job failed", "job", name, "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Minute):
		}
	}
}

func runHour(ctx context.Context, c *client.Client, name string, now time.Time, job client.Handler) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Minute) // the limit for one attempt
	defer cancel()
	hour := now.UTC().Truncate(time.Hour).Format(time.RFC3339) // the same in every time zone
	runs := c.Consumer(name, client.WithLease(time.Minute), client.WithExtension(), client.WithExternal(0))
	_, err := runs.Handle(ctx, client.Message{Key: hour}, job)
	return err
}
