package service

import (
	"context"

	"github.com/kvonce/kvonce/internal/state/access"
)

// maxNamedConsumers bounds the cardinality of each per-consumer metric.
const maxNamedConsumers = 100

// ConsumerStats holds the statistics of at most maxNamedConsumers consumers, and totals for the
// others.
type ConsumerStats struct {
	Backlogs     []Backlog
	OtherBacklog Backlog
	Calls        map[string]CallCounts
	OtherCalls   CallCounts
}

// ConsumerStats returns the per-consumer statistics. Metrics may be public while consumer names are
// not, so a caller without the monitor permission gets only the totals.
func (s *Service) ConsumerStats(ctx context.Context) (stats ConsumerStats) {
	h := s.started.Load()
	if h == nil {
		return stats
	}
	stats.Backlogs, stats.OtherBacklog = h.backlogs.read(h.replica.View)
	stats.Calls, stats.OtherCalls = h.consumerCalls.read()
	if s.authorizeCluster(ctx, access.Monitor) != nil {
		return stats.withoutNames()
	}
	return stats
}

func (s ConsumerStats) withoutNames() ConsumerStats {
	for _, backlog := range s.Backlogs {
		s.OtherBacklog.add(backlog)
	}
	for _, counts := range s.Calls {
		for status, n := range counts {
			s.OtherCalls[status] += n
		}
	}
	s.Backlogs, s.Calls = nil, nil
	return s
}
