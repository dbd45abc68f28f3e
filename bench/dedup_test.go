package main

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// remembering returns a system that recognizes duplicates until it has stored limit keys.
func remembering(limit int) processFunc {
	var mu sync.Mutex
	seen := map[string]bool{}
	return func(_ context.Context, key, _ string) (bool, error) {
		mu.Lock()
		defer mu.Unlock()
		duplicate := seen[key]
		if len(seen) < limit {
			seen[key] = true
		}
		return duplicate, nil
	}
}

func TestOneDeliveryInTenIsADuplicate(t *testing.T) {
	m := &messages{process: remembering(1000)}
	done, err := m.run(t.Context(), load{inFlight: 1, duration: time.Minute, requests: 100})
	require.NoError(t, err)
	require.Len(t, done.latencies, 100)
	require.EqualValues(t, 90, m.sent.Load())
	require.NoError(t, m.redeliverOld(t.Context()))
}

func TestMissedDuplicateFailsTheBenchmark(t *testing.T) {
	m := &messages{process: remembering(50)}
	_, err := m.run(t.Context(), load{inFlight: 1, duration: time.Minute, requests: 100})
	require.ErrorContains(t, err, "duplicate is false, but should be true")
	m.process = remembering(0)
	require.ErrorContains(t, m.redeliverOld(t.Context()), "duplicate is false")
}

func TestDedupTableShowsRatiosOfMediansWithTheirRange(t *testing.T) {
	var table strings.Builder
	require.NoError(t, writeDedup(&table, []*dedupResult{
		{name: "kvonce", single: []float64{600, 900, 600}, busy: []float64{30, 30, 30}, tail: []float64{5, 5, 5}},
		{name: "peer", single: []float64{1000, 1000, 1200}, busy: []float64{10, 10, 10}, tail: []float64{20, 20, 20}},
	}))
	require.Contains(t, table.String(), "| peer | 1000 | 0.60 (0.50 to 0.90) | 10.0 | 3.00 | 20.0 | 0.25 |\n")
}
