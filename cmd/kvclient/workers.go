package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/clientpool"
)

// defaultIdleTimeout is the default for --timeout while a command is generating load. It is longer
// than the time that a failover takes.
const defaultIdleTimeout = time.Minute

// idleTimeoutFlag redefines --timeout as an idle timeout, and returns a function that reports the
// timeout to use.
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

// opener returns a function that opens clients for a command that sends many concurrent requests.
func (a *app) opener(name string, more ...client.Option) clientpool.Opener {
	return func(ctx context.Context) (*client.Client, error) { return a.open(ctx, name, more...) }
}

// showProgress writes a status line to standard error every second until stop is called. Unless
// verbose is set, it does so only in a terminal.
func (a *app) showProgress(verbose bool, line func(since time.Duration) string) (stop func()) {
	if !verbose && !isTerminal(a.stderr) {
		return func() {}
	}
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
			// Progress output is only informational.
			_, _ = fmt.Fprintf(a.stderr, "%3.0f s  %s\n", since.Seconds(), line(since))
		}
	})
	return func() { cancel(); shown.Wait() }
}
