package health

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
)

const (
	sampleInterval = 5 * time.Second
	// ScanRestFactor limits inbox scans to 2% of a CPU, regardless of the size of the inbox and the
	// frequency of metric scrapes.
	ScanRestFactor = 50
)

// UsageSample holds the values that are too expensive to compute for each request.
type UsageSample struct {
	largest, largestOfWorkload largestConsumers

	projected projection
	Forecasts []Forecast
	// RetentionMs is the workload's average retention. EntityRetention is the consumers' longest.
	RetentionMs     uint64
	EntityRetention time.Duration
}

// Used returns the current usage of each quota.
func (s UsageSample) Used(view *fsm.State) []Quota { return usedQuotas(view, s.largest) }

// Projected returns the usage of the inbox's quotas if the current rate of messages continues.
func (s UsageSample) Projected(view *fsm.State) []Quota { return projectedQuotas(view, s.projected) }

// Warnings returns all warnings about limits. Pass them to [OnePerCause] or [EveryWarning].
func (s UsageSample) Warnings(view *fsm.State) []LimitWarning {
	return slices.Concat(quotaWarnings(s.Used(view)), projectionWarnings(s.Projected(view)), forecastWarnings(s.Forecasts))
}

// UsageMonitor samples the use of the quotas, and forecasts when they and the disk will be full.
type UsageMonitor struct {
	replica *replica.Replica
	latest  atomic.Pointer[UsageSample]

	// Only Run uses these fields.
	rates  projector
	trends forecaster
}

// NewUsageMonitor returns a monitor that has no sample until it runs.
func NewUsageMonitor(r *replica.Replica) *UsageMonitor {
	return &UsageMonitor{replica: r, trends: forecaster{}}
}

// Run takes samples until ctx is cancelled.
func (m *UsageMonitor) Run(ctx context.Context, disk func() DiskSpace) {
	for {
		start := time.Now()
		sample := m.sample(disk())
		m.latest.Store(&sample)
		select {
		case <-time.After(max(sampleInterval, min(ScanRestFactor*time.Since(start), minRateWindow))):
		case <-ctx.Done():
			return
		}
	}
}

// LastSample returns the latest sample, or an empty one.
func (m *UsageMonitor) LastSample() UsageSample {
	if sample := m.latest.Load(); sample != nil {
		return *sample
	}
	return UsageSample{}
}

func (m *UsageMonitor) sample(disk DiskSpace) (s UsageSample) {
	if !m.replica.HasJoined() { // Rates measured while the log is replayed at startup would reflect past traffic.
		return s
	}
	view := m.replica.View()
	now := sampleTime{wall: time.Now(), clusterMs: view.Time(), restores: m.replica.Stats().Restores}
	s.largest, s.projected = findLargestConsumers(view.Inbox()), m.rates.update(view.Inbox(), now)
	s.largestOfWorkload, s.RetentionMs = sampleWorkload(view.Inbox())
	s.EntityRetention = longestEntityRetention(view.Inbox())
	s.Forecasts = m.trends.update(now, capacitySample{used: usedQuotas(view, s.largest),
		projected: projectedQuotas(view, s.projected), entityRetention: s.EntityRetention, disk: disk})
	return s
}
