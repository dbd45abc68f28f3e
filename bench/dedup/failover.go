package dedup

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	// settleTime is the pause between failovers, which gives the clients time to reconnect.
	settleTime = time.Second
	// gapMargin is how long the writer runs before the leader is killed, and again after writes
	// resume.
	gapMargin = 200 * time.Millisecond
	// attemptTimeout limits each write of a client that never retries automatically, such as the
	// etcd client. The timeout lets that client find the new leader.
	attemptTimeout = 100 * time.Millisecond
)

func (b *benchmark) compareFailover(ctx context.Context) error {
	caption := fmt.Sprintf("The longest gap between two acknowledged writes, over %d leader kills:", b.kills)
	return b.compareStores(ctx, caption, 1,
		failovers("Go client", b.kills, goWriter), failovers("HTTP", b.kills, httpWriter))
}

// failovers kills the leader repeatedly while one client sends sequential writes. It reports
// percentiles of the longest gap between two acknowledged writes.
func failovers(name string, kills int, newWriter func(*cluster.Cluster) harness.Request) storeStep {
	return func(ctx context.Context, c *cluster.Cluster, report func(string, float64)) error {
		if err := sendWrites(ctx, c, cluster.Keys); err != nil {
			return err
		}
		write := withAttemptTimeout(c, newWriter(c))
		var gaps harness.Latencies
		for kill := range kills {
			gap, err := writeGap(ctx, c, write)
			if err != nil {
				return err
			}
			log.Printf("  %s, leader kill %d of %d: %v", name, kill+1, kills, gap.Round(time.Millisecond))
			gaps = append(gaps, gap)
			time.Sleep(settleTime)
		}
		slices.Sort(gaps)
		report(name+", p50 (ms)", harness.Milliseconds(gaps.Percentile(0.50)))
		report(name+", p95 (ms)", harness.Milliseconds(gaps.Percentile(0.95)))
		report(name+", maximum (ms)", harness.Milliseconds(gaps.Percentile(1)))
		return nil
	}
}

// writeGap kills the leader once, and restarts that node after writes have resumed.
func writeGap(ctx context.Context, c *cluster.Cluster, write harness.Request) (gap time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, harness.StallTimeout)
	defer cancel()
	err = c.KillLeaderDuring(ctx, gapMargin, func(killed func() bool) (err error) {
		gap, err = longestGap(ctx, write, killed)
		return err
	})
	return gap, err
}

// longestGap sends writes one at a time and returns the longest latency, including retries. Once a
// write that was sent after the leader was killed succeeds, it continues for gapMargin and then
// stops.
func longestGap(ctx context.Context, write harness.Request, killed func() bool) (longest time.Duration, err error) {
	var resumed time.Time
	for i := int64(0); resumed.IsZero() || time.Since(resumed) < gapMargin; i++ {
		afterKill, sent := killed(), time.Now()
		if err := harness.Retrying(write)(ctx, i); err != nil {
			return 0, err
		}
		longest = max(longest, time.Since(sent))
		if afterKill && resumed.IsZero() {
			resumed = time.Now()
		}
	}
	return longest, nil
}

// goWriter writes through one Go client, which keeps the endpoints of all nodes.
func goWriter(c *cluster.Cluster) harness.Request { return cluster.PutThrough(c.Clients[0]) }

// httpWriter sends writes to one node until a write fails, and then switches to the next node.
func httpWriter(c *cluster.Cluster) harness.Request {
	connections, node := &http.Transport{}, 0
	return func(ctx context.Context, i int64) error {
		request, err := c.HTTPPut(ctx, "http://"+c.Address(node, c.HTTPService), cluster.Key(i))
		if err == nil {
			err = roundTrip(connections, request)
		}
		if err != nil {
			node = (node + 1) % cluster.Replicas
		}
		return err
	}
}

func roundTrip(connections *http.Transport, request *http.Request) error {
	response, err := connections.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("%s: %s", response.Status, body)
	}
	return err
}

// withAttemptTimeout limits each write, unless the client retries automatically. Without the
// timeout, a write that was lost when the leader died would take seconds to fail, which would
// inflate the failover time.
func withAttemptTimeout(c *cluster.Cluster, write harness.Request) harness.Request {
	if c.RetriesWrites {
		return write
	}
	return func(ctx context.Context, i int64) error {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		return write(ctx, i)
	}
}
