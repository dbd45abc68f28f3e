package harness

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// StallTimeout is how long a wait for a server may take, and how long a load may overrun its
	// duration.
	StallTimeout = time.Minute
	retryDelay   = 5 * time.Millisecond
)

// Sleep waits for d. If ctx is cancelled first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

// Retry calls attempt until it succeeds. Once ctx is done, it returns the last attempt's error.
func Retry(ctx context.Context, attempt func(context.Context) error) error {
	for {
		err := attempt(ctx)
		if err == nil || Sleep(ctx, retryDelay) != nil {
			return err
		}
	}
}

// Retrying returns a request that is repeated until it succeeds, as kvonce's client does
// automatically. Its latency therefore counts from the first attempt.
func Retrying(request Request) Request {
	return func(ctx context.Context, i int64) error {
		return Retry(ctx, func(ctx context.Context) error { return request(ctx, i) })
	}
}

// WaitForSuccess starts a new request every few milliseconds until one succeeds. It does not wait
// for earlier requests, so a client's retry backoff does not make its cluster look slower.
func WaitForSuccess(ctx context.Context, request Request) error {
	ctx, cancel := context.WithTimeoutCause(ctx, StallTimeout, errors.New("no request succeeded before the timeout"))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	tick := time.NewTicker(retryDelay)
	defer tick.Stop()
	succeeded := make(chan struct{}, 1)
	for i := int64(0); ; i++ {
		wg.Go(func() {
			if request(ctx, i) == nil {
				select {
				case succeeded <- struct{}{}:
				default:
				}
			}
		})
		select {
		case <-succeeded:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
}
