package service

import (
	"math"

	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// sizing returns the input of "kvclient capacity", or nil while a part of it is unknown.
func (s *Service) sizing(q *requestHandler) *kvoncev1.Sizing {
	if s.self.Placement == nil || s.loadedReplica() == nil {
		return nil
	}
	out := s.self.Placement()
	if out == nil {
		return nil
	}
	if limit := s.self.memory().Limit; limit < math.MaxInt64 {
		out.MemoryLimitBytes = limit
	}
	sample := q.usage.lastSample()
	out.SnapshotBytes = uint64(q.replica.Stats().Snapshot.Size)
	out.RetentionMs, out.EntityRetentionMs = sample.retentionMs, uint64(sample.entityRetention.Milliseconds())
	for _, quota := range usedQuotas(q.replica.View(), sample.largest) {
		out.Quotas = append(out.Quotas, &kvoncev1.QuotaUsage{Name: quota.Name, Used: quota.Used})
	}
	return out
}

// averageRetention returns the consumers' retention in milliseconds, weighted by their records.
func averageRetention(box *inbox.Inbox) uint64 {
	var sum, records float64
	box.Usages(func(k inbox.ConsumerKey, u inbox.Usage) bool {
		if c, ok := box.Consumer(k); ok && k.Scope == inbox.ScopeUser {
			sum, records = sum+float64(u.Records)*float64(c.Retention), records+float64(u.Records)
		}
		return true
	})
	return uint64(math.Round(sum / max(1, records)))
}
