package service

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
)

const sampleInterval = 5 * time.Second

// usageSample holds the values that are too expensive to compute for each request.
type usageSample struct {
	disk      DiskSpace
	largest   largestConsumers
	projected projection
}

// WatchUsage samples disk space and the inbox's growth until ctx is cancelled. Call it after Start.
func (s *Service) WatchUsage(ctx context.Context) {
	r := s.started.Load().replica
	var rates projector
	for {
		sample := usageSample{disk: s.diskSpace(r)}
		start := time.Now()
		sample.largest, sample.projected = sampleInbox(r, &rates)
		s.usage.Store(&sample)
		select {
		case <-time.After(max(sampleInterval, min(scanRestFactor*time.Since(start), minRateWindow))):
		case <-ctx.Done():
			return
		}
	}
}

func (s *Service) lastSample() usageSample {
	if sample := s.usage.Load(); sample != nil {
		return *sample
	}
	return usageSample{}
}

func (s *Service) diskSpace(r *replica.Replica) DiskSpace {
	stats := r.Stats()
	space := DiskSpace{Reserve: diskReserve(&stats)}
	if s.self.Disk != nil {
		space.Free, space.Total = s.self.Disk()
	}
	return space
}

func sampleInbox(r *replica.Replica, rates *projector) (largestConsumers, projection) {
	if !r.Arrived() { // Rates measured while the log is replayed at startup would reflect past traffic.
		return largestConsumers{}, projection{}
	}
	view := r.View()
	now := sampleTime{wall: time.Now(), clusterMs: view.Time(), restores: r.Stats().Restores}
	return findLargestConsumers(view.Inbox()), rates.update(view.Inbox(), now)
}
