package service

import (
	"context"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
)

const sampleInterval = 5 * time.Second

// usageSample holds the values that are too expensive to compute for each request.
type usageSample struct {
	largest   largestConsumers
	projected projection
	forecasts []Forecast
}

// WatchUsage samples disk space, memory and the inbox's growth until ctx is cancelled. Call it
// after Start.
func (s *Service) WatchUsage(ctx context.Context) {
	q := s.started.Load()
	survey := newDiskSurvey(s)
	defer survey.polls.Wait()
	s.sampleDisk(q)
	// Separate goroutines keep an unresponsive member or a long scan from delaying a measurement.
	var loops sync.WaitGroup
	defer loops.Wait()
	loops.Go(func() { q.repeatWhileFilling(ctx, func() { s.sampleDisk(q); s.adaptToMemory() }) })
	loops.Go(func() { q.repeatWhileFilling(ctx, func() { survey.check(ctx, q) }) })
	var rates projector
	trends := forecaster{}
	for {
		start := time.Now()
		sample := sampleUsage(q.replica, q.diskSpace(), &rates, trends)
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

func sampleUsage(r *replica.Replica, disk DiskSpace, rates *projector, trends forecaster) (s usageSample) {
	if !r.Arrived() { // Rates measured while the log is replayed at startup would reflect past traffic.
		return s
	}
	view := r.View()
	now := sampleTime{wall: time.Now(), clusterMs: view.Time(), restores: r.Stats().Restores}
	s.largest, s.projected = findLargestConsumers(view.Inbox()), rates.update(view.Inbox(), now)
	s.forecasts = trends.update(now, capacitySample{used: usedQuotas(view, s.largest), featureLevel: view.Level(),
		projected: projectedQuotas(view, s.projected), entityRetention: longestEntityRetention(view.Inbox()), disk: disk})
	return s
}
