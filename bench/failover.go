package main

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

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

// failovers kills the leader repeatedly while one client sends sequential writes. It reports
// percentiles of the longest gap between two acknowledged writes.
func failovers(name string, kills int, writer func(*cluster) harness.Request) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		var gaps outcome
		write := writer(c)
		for i := range kills {
			if i%10 == 0 {
				logf("%s: %s, leader kill %d of %d", c.name, name, i+1, kills)
			}
			gap, err := c.writeGap(ctx, write)
			if err != nil {
				return err
			}
			gaps.latencies = append(gaps.latencies, gap)
			time.Sleep(settleTime)
		}
		slices.Sort(gaps.latencies)
		add(name+", p50", "ms", milliseconds(gaps.percentile(0.50)))
		add(name+", p95", "ms", milliseconds(gaps.percentile(0.95)))
		add(name+", maximum", "ms", milliseconds(gaps.percentile(1)))
		return nil
	}
}

// writeGap kills the leader once, and restarts that node after writes have resumed.
func (c *cluster) writeGap(ctx context.Context, write harness.Request) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	leader, err := c.leader(ctx)
	if err != nil {
		return 0, err
	}
	killed := make(chan error, 1)
	time.AfterFunc(gapMargin, func() { killed <- leader.kill() })
	gap, err := longestGap(ctx, write, func() bool { return len(killed) > 0 })
	if err := errors.Join(err, <-killed); err != nil {
		return 0, err
	}
	_, err = c.startAgain(ctx, slices.Index(c.nodes, leader))
	return gap, err
}

// longestGap sends writes one at a time and returns the longest latency, including retries. Once a
// write that was sent after the leader was killed succeeds, it continues for gapMargin and then
// stops.
func longestGap(ctx context.Context, write harness.Request, killed func() bool) (longest time.Duration, err error) {
	var resumed time.Time
	for i := int64(0); resumed.IsZero() || time.Since(resumed) < gapMargin; i++ {
		afterKill, sent := killed(), time.Now()
		if err := retry(ctx, i, write); err != nil {
			return 0, err
		}
		longest = max(longest, time.Since(sent))
		if afterKill && resumed.IsZero() {
			resumed = time.Now()
		}
	}
	return longest, nil
}

// goWriter writes through one Go client.
func goWriter(c *cluster) harness.Request {
	return c.bounded(func(ctx context.Context, i int64) error { return c.clients[0].put(ctx, key(i), value) })
}

// httpWriter sends writes to one node until a write fails, and then switches to the next node.
func httpWriter(c *cluster) harness.Request {
	connections, node := &http.Transport{}, 0
	return c.bounded(func(ctx context.Context, i int64) error {
		request, err := c.httpPut(ctx, "http://"+c.port(node, c.httpService), key(i))
		if err == nil {
			err = roundTrip(connections, request)
		}
		if err != nil {
			node = (node + 1) % nodes
		}
		return err
	})
}

// bounded applies attemptTimeout to each write, unless the client retries automatically. Without
// the timeout, a write that was lost when the leader died would take seconds to fail, which would
// inflate the failover time.
func (c *cluster) bounded(write harness.Request) harness.Request {
	if c.retriesWrites {
		return write
	}
	return func(ctx context.Context, i int64) error {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		return write(ctx, i)
	}
}
