package client

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// outageCheckInterval is longer than a failover, which is not worth a warning.
const outageCheckInterval = 5 * time.Second

// clusterCalls tracks the requests of one Run call. They wait silently for as long as the cluster
// has no quorum, so an outage produces no error to log. A nil *clusterCalls tracks nothing.
type clusterCalls struct {
	waiting   atomic.Int64
	responses atomic.Uint64
}

func (c *clusterCalls) begin() {
	if c != nil {
		c.waiting.Add(1)
	}
}

func (c *clusterCalls) end(responded bool) {
	if c == nil {
		return
	}
	c.waiting.Add(-1)
	if responded {
		c.responses.Add(1)
	}
}

// warnOfOutages logs when requests get no response, and when that ends, until stop is called.
func (c *clusterCalls) warnOfOutages(logger *slog.Logger) (stop func()) {
	stopped := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() { c.watch(&logthrottle.Logger{Unthrottled: logger}, stopped) })
	return func() {
		close(stopped)
		watching.Wait()
	}
}

func (c *clusterCalls) watch(log *logthrottle.Logger, stopped <-chan struct{}) {
	var silentSince time.Time
	var responses uint64
	for warned := false; ; {
		select {
		case <-time.After(outageCheckInterval):
		case <-stopped:
			return
		}
		previous, waiting := responses, c.waiting.Load()
		responses = c.responses.Load()
		switch {
		case responses != previous:
			if warned {
				log.Unthrottled.Info("the cluster is responding again")
			}
			silentSince, warned = time.Time{}, false
		case waiting == 0:
			silentSince = time.Time{}
		case silentSince.IsZero():
			silentSince = time.Now()
		default:
			warned = true
			log.Warn("the cluster is not responding; holding the messages",
				"requests", waiting, "for", time.Since(silentSince).Round(time.Second))
		}
	}
}
