package service

import (
	"math"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// sizing returns the input of "kvclient capacity", or nil while a part of it is unknown.
func (s *Service) sizing(h *requestHandler) *kvoncev1.Sizing {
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
	sample := h.usage.LastSample()
	out.SnapshotBytes = uint64(h.replica.Stats().Snapshot.Size)
	out.RetentionMs, out.EntityRetentionMs = sample.RetentionMs, uint64(sample.EntityRetention.Milliseconds())
	view, projected := h.replica.View(), map[string]uint64{}
	for _, quota := range sample.Projected(view) {
		projected[quota.Name] = quota.Used
	}
	for _, quota := range sample.UsedByWorkload(view) {
		out.Quotas = append(out.Quotas, &kvoncev1.QuotaUsage{Name: quota.Name, Used: quota.Used, Projected: projected[quota.Name]})
	}
	return out
}
