package fleet

import (
	"log"
	"time"

	"github.com/kvonce/kvonce/bench/fleet/clients"
	"github.com/kvonce/kvonce/bench/internal/cluster"
)

// timelineClock shows the time of day, for comparison with the logs.
const timelineClock = "15:04:05.0"

// timeline prints a line for about every second.
type timeline struct {
	clients.Progress
	began time.Time
	cpu   [cluster.Replicas]time.Duration
}

func (l *timeline) start(c *limitedCluster) {
	*l = timeline{began: time.Now()}
	for i, n := range c.Nodes {
		l.cpu[i], _ = n.CPUTime() // 0 for a node that has exited
	}
}

func (l *timeline) add(p clients.Progress, c *limitedCluster) {
	l.Add(p)
	past, elapsed := *l, time.Since(l.began)
	if elapsed < time.Second {
		return
	}
	l.start(c)
	var cores [cluster.Replicas]float64
	for i := range cores {
		cores[i] = max(0, l.cpu[i]-past.cpu[i]).Seconds() / elapsed.Seconds()
	}
	log.Printf("  %s ok=%-5d not-applied=%-4d unknown=%-4d connections=%-4d failed-dials=%-4d locks=+%d-%d "+
		"cores=%.2f %.160s",
		l.began.Format(timelineClock), len(past.Acks), past.NotApplied, past.Unknown, past.Connections,
		past.FailedDials, past.Acquired, past.Lost, cores, past.LastError)
}
