package node

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

const (
	healthInterval = 250 * time.Millisecond
	// warningInterval is the minimum time between two log lines for the same warning.
	warningInterval = 10 * time.Minute
)

// watchHealth publishes readiness to the gRPC health service and logs warnings until ctx is
// cancelled.
func (n *Node) watchHealth(ctx context.Context, setServing func(bool)) {
	// Sampling runs in a separate goroutine, so that a slow disk or a long scan cannot delay
	// readiness updates.
	var sampler sync.WaitGroup
	sampler.Go(func() { n.service.WatchUsage(ctx) })
	sampler.Go(func() { _ = nonblock.Run(ctx, n.watchCertificate) }) // a hung check is abandoned
	sampler.Go(func() { _ = nonblock.Run(ctx, n.watchPlacement) })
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

// outputWarnings reports the outputs that the node continues without. The service adds the audit log.
func (n *Node) outputWarnings() (list []health.Warning) {
	if out := n.config.LogOutput; out != nil {
		if err := out.Err(); err != nil {
			list = append(list, health.Warning{Name: "log_output", Message: fmt.Sprintf(
				"the log is unwritable (%v); check the program or disk that receives standard error", err)})
		}
	}
	if certificate := n.certificateWarnings.Load(); certificate != nil {
		list = append(list, *certificate...)
	}
	if err := n.backupIO.Err(); err != nil {
		list = append(list, health.Warning{Name: "backup_dir", Message: fmt.Sprintf(
			"the backup directory %s is stalled (%v); repair its mount", n.config.Backups.Dir, err)})
	}
	list = append(list, n.foundingWarnings()...)
	return append(list, n.backupWarnings(time.Now())...)
}

func (n *Node) droppedLogLines() uint64 {
	if n.config.LogOutput == nil {
		return 0
	}
	return n.config.LogOutput.Dropped()
}

// loggedWarnings records when each warning was last logged. The map keys omit the message text,
// because the numbers in it keep changing.
type loggedWarnings map[health.Warning]time.Time

func (l loggedWarnings) report(log *slog.Logger, warnings []health.Warning, now time.Time) {
	for _, w := range warnings {
		key := health.Warning{Name: w.Name, Exhausted: w.Exhausted}
		if now.Sub(l[key]) >= warningInterval {
			l[key] = now
			log.Warn(w.Message, "warning", w.Name)
		}
	}
}

// systemMemory returns the cgroup's memory limit or the machine's total memory, whichever is lower.
// A value that cannot be determined is ignored.
var systemMemory = sync.OnceValue(func() uint64 {
	limit := uint64(math.MaxInt64) // the Go runtime uses this value to mean "no limit"
	for _, provider := range []memlimit.Provider{memlimit.FromCgroup, memlimit.FromSystem} {
		if n, err := provider(); err == nil && n > 0 {
			limit = min(limit, n)
		}
	}
	return limit
})

// memoryUsage returns the size of the live heap and the lowest memory limit. Resident memory would
// be a misleading measure, because the runtime lets garbage accumulate up to the limit.
func memoryUsage() health.Usage {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gomemlimit:bytes"}}
	metrics.Read(samples)
	return health.Usage{Used: samples[0].Value.Uint64(), Limit: min(samples[1].Value.Uint64(), systemMemory())}
}
