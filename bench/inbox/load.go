package main

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// inFlight is the number of concurrent requests, as in the project's other benchmarks.
const inFlight = 256

// load is a [harness.Load] with inFlight workers that all send the same kind of request.
type load struct {
	duration time.Duration
	limit    int64
	rate     int
	stop     <-chan struct{}
}

// run sends requests, numbered from 0, and fails at the first error.
func (l load) run(ctx context.Context, request harness.Request) (harness.Outcome, error) {
	return harness.Load{InFlight: inFlight, Duration: l.duration, Limit: l.limit, Rate: l.rate, Stop: l.stop}.
		Run(ctx, stallTimeout, func(int) harness.Request { return request })
}
