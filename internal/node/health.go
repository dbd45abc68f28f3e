package node

import (
	"context"
	"log/slog"
	"math"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/kvonce/kvonce/internal/service"
)

const (
	healthInterval = 250 * time.Millisecond
	// warningInterval is the minimum time between two log lines for the same warning.
	warningInterval = 10 * time.Minute
)

// watchHealth publishes readiness to the gRPC health service and logs warnings until ctx is
// cancelled.
func (n *Node) watchHealth(ctx context.Context, setServing func(bool)) {
	var sampler sync.WaitGroup // separate, so that a slow disk or a long scan cannot delay readiness
	sampler.Go(func() { n.service.WatchUsage(ctx) })
	defer sampler.Wait()
	defer setServing(false)
	tick := time.Tick(healthInterval)
	logged := loggedWarnings{}
	for {
		setServing(service.Ready(n.service.Checks()))
		logged.report(n.log, n.service.Warnings(), time.Now())
		if !nextTick(ctx, tick) {
			return
		}
	}
}

// loggedWarnings records when each warning was last logged. The keys omit the message, whose
// figures keep changing.
type loggedWarnings map[service.Warning]time.Time

func (l loggedWarnings) report(log *slog.Logger, warnings []service.Warning, now time.Time) {
	for _, w := range warnings {
		key := service.Warning{Name: w.Name, Exhausted: w.Exhausted}
		if now.Sub(l[key]) >= warningInterval {
			l[key] = now
			log.Warn(w.Message, "warning", w.Name)
		}
	}
}

// systemMemory is the lower of the cgroup's limit and the machine's memory, as far as they are
// known.
var systemMemory = sync.OnceValue(func() uint64 {
	limit := uint64(math.MaxInt64) // how the Go runtime represents no limit
	for _, provider := range []memlimit.Provider{memlimit.FromCgroup, memlimit.FromSystem} {
		if n, err := provider(); err == nil && n > 0 {
			limit = min(limit, n)
		}
	}
	return limit
})

// memoryUsage compares the live heap with the lowest memory limit. Resident memory would mislead:
// the runtime lets garbage grow up to the limit.
func memoryUsage() service.Usage {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gomemlimit:bytes"}}
	metrics.Read(samples)
	return service.Usage{Used: samples[0].Value.Uint64(), Limit: min(samples[1].Value.Uint64(), systemMemory())}
}
