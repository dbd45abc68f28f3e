package node

import (
	"context"
	"log/slog"
	"time"

	"github.com/kvonce/kvonce/internal/service"
)

const (
	healthInterval = 250 * time.Millisecond
	// warningInterval is the minimum time between two log lines for the same warning.
	warningInterval = 10 * time.Minute
)

// watchHealth publishes readiness to the gRPC health service and logs warnings until ctx is
// cancelled.
func (r *running) watchHealth(ctx context.Context) {
	defer r.server.SetServing(false)
	tick := time.NewTicker(healthInterval)
	defer tick.Stop()
	logged := loggedWarnings{}
	for {
		r.server.SetServing(service.Ready(r.service.Checks()))
		logged.report(r.log, r.service.Warnings(), time.Now())
		select {
		case <-tick.C:
		case <-ctx.Done():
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
