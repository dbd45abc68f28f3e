package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/drill"
)

var drillCommand = &command{
	name: "drill", summary: "Verify exactly-once writes by incrementing a counter under load.",
	details:  "Stop or kill nodes while it runs. Exits with 1 unless every increment counted exactly once.",
	examples: "kvclient drill\nkvclient drill --duration 60s --workers 64 --timeout 20s\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var o drillOptions
		fs.StringVar(&o.Key, "key", "", "key of the counter; a new random key by default")
		fs.Uint64Var(&o.Ops, "ops", 20000, "number of increments, unless --duration is given")
		fs.DurationVar(&o.Duration, "duration", 0, "how long to run")
		fs.IntVar(&o.Workers, "workers", 32, "number of concurrent increments, 1 to 10000; they share up to 4 clients")
		fs.DurationVar(&o.ttl, "ttl", 0, "TTL of the client registrations; 0 for the cluster default")
		fs.BoolVarP(&o.verbose, "verbose", "v", false, "show progress every second (always on in a terminal)")
		idleTimeout := idleTimeoutFlag(fs)
		return func(ctx context.Context, a *app, _ []string) error {
			o.Timeout, o.IdleTimeout = a.timeout, idleTimeout(a.timeout)
			return a.drill(ctx, o)
		}
	},
}

// drillOptions holds the flags of the drill command.
type drillOptions struct {
	drill.Options
	ttl     time.Duration
	verbose bool
}

func (o *drillOptions) check() error {
	if err := checkLoad(o.Workers, o.Duration); err != nil {
		return err
	}
	switch {
	case o.Duration == 0 && o.Ops == 0:
		return usagef("--ops is 0, must be at least 1")
	case o.ttl < 0:
		return usagef("--ttl is %v, must not be negative", o.ttl)
	}
	if o.Key == "" {
		o.Key = "drill/" + rand.Text()
	}
	return nil
}

func (a *app) drill(ctx context.Context, o drillOptions) error {
	if err := o.check(); err != nil {
		return err
	}
	var options []client.Option
	if o.ttl > 0 {
		options = append(options, client.WithTTL(o.ttl))
	}
	r, err := drill.Run(ctx, a.opener("drill", options...), o.Options, func(counts func() drill.Counts) func() {
		return a.showProgress(o.verbose, func(time.Duration) string {
			c := counts()
			return fmt.Sprintf("%d acknowledged, %d replayed, %d leader changes", c.Acknowledged, c.Replayed, c.LeaderChanges)
		})
	})
	if errors.Is(err, drill.ErrNotACounter) {
		return failure("drill", "NOT_A_NUMBER", client.NotApplied, "the value of %s is not an integer", quoted(o.Key))
	}
	if err != nil {
		return err
	}
	if err := a.json(r); err != nil {
		return err
	}
	if !r.Exact {
		return failure("drill", "NOT_EXACT", client.Applied, "%d acknowledged, %d unknown, but the counter went from %d to %d",
			r.Acknowledged, r.Unknown, r.Initial, r.Final)
	}
	return nil
}
