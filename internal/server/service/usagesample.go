package service

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
)

const sampleInterval = 5 * time.Second

// usageSample holds the values that are too expensive to compute for each request.
type usageSample struct {
	largest   largestConsumers
	projected projection
	forecasts []Forecast
	// retentionMs is the consumers' average retention, and entityRetention is their longest.
	retentionMs     uint64
	entityRetention time.Duration
}

// WatchUsage samples disk space, memory and the inbox's growth until ctx is cancelled. Call it
// after Start.
func (s *Service) WatchUsage(ctx context.Context) {
	q := s.started.Load()
	survey := newDiskSurvey(q.replica, q.remotes, q.disks)
	defer survey.polls.Wait()
	q.disks.sample()
	// Separate goroutines keep an unresponsive member or a long scan from delaying a measurement.
	var loops sync.WaitGroup
	defer loops.Wait()
	loops.Go(func() { q.disks.repeatWhileFilling(ctx, func() { q.disks.sample(); s.adaptToMemory() }) })
	loops.Go(func() { q.disks.repeatWhileFilling(ctx, func() { survey.check(ctx, s.Describe()) }) })
	q.usage.run(ctx, q.disks.space)
}

// usageMonitor samples the use of the quotas, and forecasts when they and the disk will be full.
type usageMonitor struct {
	replica *replica.Replica
	latest  atomic.Pointer[usageSample]

	// Only run uses these fields.
	rates  projector
	trends forecaster
}

func (m *usageMonitor) run(ctx context.Context, disk func() DiskSpace) {
	for {
		start := time.Now()
		sample := m.sample(disk())
		m.latest.Store(&sample)
		select {
		case <-time.After(max(sampleInterval, min(scanRestFactor*time.Since(start), minRateWindow))):
		case <-ctx.Done():
			return
		}
	}
}

func (m *usageMonitor) lastSample() usageSample {
	if sample := m.latest.Load(); sample != nil {
		return *sample
	}
	return usageSample{}
}

func (m *usageMonitor) sample(disk DiskSpace) (s usageSample) {
	if !m.replica.HasJoined() { // Rates measured while the log is replayed at startup would reflect past traffic.
		return s
	}
	view := m.replica.View()
	now := sampleTime{wall: time.Now(), clusterMs: view.Time(), restores: m.replica.Stats().Restores}
	s.largest, s.projected = findLargestConsumers(view.Inbox()), m.rates.update(view.Inbox(), now)
	s.retentionMs, s.entityRetention = averageRetention(view.Inbox()), longestEntityRetention(view.Inbox())
	s.forecasts = m.trends.update(now, capacitySample{used: usedQuotas(view, s.largest), featureLevel: view.Level(),
		projected: projectedQuotas(view, s.projected), entityRetention: s.entityRetention, disk: disk})
	return s
}
