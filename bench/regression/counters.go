package regression

import (
	"context"
	"fmt"
	"net/http"
	"regexp"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

// counters holds the totals of a kvonce cluster.
type counters struct {
	cpuSeconds, requests, allocated float64
	leaderAllocated, peakMemory     float64
	revision, records               int64
}

var (
	cpuSeries     = regexp.MustCompile(`(?m)^process_cpu_seconds_total (.+)`)
	allocSeries   = regexp.MustCompile(`(?m)^go_memstats_alloc_bytes_total (.+)`)
	requestSeries = regexp.MustCompile(`(?m)^kvonce_proposals_total (.+)`) // includes a few keepalives
)

// awaitRevision waits until all nodes have applied the same writes, and returns their revision.
func awaitRevision(ctx context.Context, c *cluster.Cluster) (revision int64, err error) {
	err = harness.Retry(ctx, func(ctx context.Context) error {
		for i := range c.Nodes {
			s, err := c.Status(ctx, i)
			if err != nil {
				return err
			}
			if i > 0 && s.Revision != revision {
				return fmt.Errorf("the nodes stay at revisions %d and %d", revision, s.Revision)
			}
			revision = s.Revision
		}
		return nil
	})
	return revision, err
}

// readCounters first lets the followers catch up, so that their CPU time counts.
func readCounters(ctx context.Context, c *cluster.Cluster) (total counters, err error) {
	if total.revision, err = awaitRevision(ctx, c); err != nil {
		return total, err
	}
	leader, _, err := c.Leader(ctx)
	if err != nil {
		return total, err
	}
	for i, n := range c.Nodes {
		metrics, err := cluster.Download(ctx, http.DefaultClient, "http://"+c.Address(i, c.HTTPService)+"/metrics")
		if err != nil {
			return total, err
		}
		total.cpuSeconds += cluster.SumOf(cpuSeries, metrics)
		total.allocated += cluster.SumOf(allocSeries, metrics)
		total.requests += cluster.SumOf(requestSeries, metrics)
		total.peakMemory += n.PeakResident()
		if i == leader {
			total.leaderAllocated = cluster.SumOf(allocSeries, metrics)
		}
	}
	stats, err := c.KvonceClient().Inbox().Stats(ctx)
	total.records = int64(stats.GetRecords())
	return total, err
}
