package main

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/spf13/pflag"
)

// maxSharedClients is the maximum number of registered clients that the workers of bench or drill
// share.
const maxSharedClients = 4

// defaultIdleTimeout replaces the default --timeout under load. It is longer than a failover.
const defaultIdleTimeout = time.Minute

// idleTimeoutFlag makes --timeout an idle timeout, and returns a function that yields its value.
func idleTimeoutFlag(fs *pflag.FlagSet) func(timeout time.Duration) time.Duration {
	given := fs.Lookup("timeout")
	given.Usage = "maximum time without a response; by default 5s for the first response, then 1m"
	return func(timeout time.Duration) time.Duration {
		if given.Changed {
			return timeout
		}
		return defaultIdleTimeout
	}
}

// checkLoad validates the --workers and --duration flags.
func checkLoad(workers int, duration time.Duration) error {
	switch {
	case workers < 1 || workers > 10000:
		return usagef("--workers is %d, must be 1 to 10000", workers)
	case duration < 0:
		return usagef("--duration is %v, must not be negative", duration)
	}
	return nil
}

// openClients opens the clients for a command that makes many requests at once.
func (a *app) openClients(ctx context.Context, name string, workers int, more ...client.Option) (list []*client.Client, err error) {
	for range min(workers, maxSharedClients) {
		c, err := a.open(ctx, name, more...)
		if err != nil {
			closeAll(list, 0)
			return nil, err
		}
		list = append(list, c)
	}
	return list, nil
}

// closeAll closes the clients, waiting at most limit for their outstanding requests to be resolved.
func closeAll(list []*client.Client, limit time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for _, c := range list {
		_ = c.Close(ctx) // outcomes are already known or reported; an unclosed client expires
	}
}

// progress writes a status line to w every second until stop is called.
func progress(w io.Writer, line func(since time.Duration) string) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var shown sync.WaitGroup
	shown.Go(func() {
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		begin := time.Now()
		for {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
			since := time.Since(begin)
			_, _ = fmt.Fprintf(w, "%3.0f s  %s\n", since.Seconds(), line(since)) // informational only
		}
	})
	return func() { cancel(); shown.Wait() }
}
