package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// fakeSystem recognizes duplicates until it has stored limit keys. It applies the effect of the
// deliveries for which applies returns true.
type fakeSystem struct {
	limit    int
	applies  func(duplicate bool) bool
	seen     map[string]bool
	accounts map[string][]byte
}

func remembering(limit int) *fakeSystem {
	return &fakeSystem{limit, func(duplicate bool) bool { return !duplicate }, map[string]bool{}, map[string][]byte{}}
}

func (s *fakeSystem) process(_ context.Context, key, account string, content []byte) (bool, error) {
	duplicate := s.seen[key]
	if len(s.seen) < s.limit {
		s.seen[key] = true
	}
	if s.applies(duplicate) {
		s.accounts[account] = content
	}
	return duplicate, nil
}

func (s *fakeSystem) read(_ context.Context, account string) ([]byte, error) {
	return s.accounts[account], nil
}

func TestLostOrRepeatedEffectFailsTheBenchmark(t *testing.T) {
	for want, applies := range map[string]bool{"had no effect": false, "a duplicate of message": true} {
		s := remembering(1000)
		s.applies = func(bool) bool { return applies }
		m := &messages{processor: s}
		_, err := m.run(t.Context(), load{inFlight: 1, duration: time.Minute, requests: 100})
		require.NoError(t, err)
		require.ErrorContains(t, m.redeliverOld(t.Context(), lateRedeliveries), want)
	}
}

func TestOneDeliveryInTenIsADuplicate(t *testing.T) {
	m := &messages{processor: remembering(1000)}
	done, err := m.run(t.Context(), load{inFlight: 1, duration: time.Minute, requests: 100})
	require.NoError(t, err)
	require.Len(t, done.latencies, 100)
	require.EqualValues(t, 90, m.sent.Load())
	require.NoError(t, m.redeliverOld(t.Context(), lateRedeliveries))
}

func TestMissedDuplicateFailsTheBenchmark(t *testing.T) {
	m := &messages{processor: remembering(50)}
	_, err := m.run(t.Context(), load{inFlight: 1, duration: time.Minute, requests: 100})
	require.ErrorContains(t, err, "duplicate is false, but should be true")
	m.processor = remembering(0)
	require.ErrorContains(t, m.redeliverOld(t.Context(), lateRedeliveries), "duplicate is false")
}

func TestDedupTableShowsRatiosOfMediansWithTheirRange(t *testing.T) {
	var table strings.Builder
	require.NoError(t, writeDedup(&table, []*dedupResult{
		{name: "kvonce", single: []float64{600, 900, 600}, busy: []float64{30, 30, 30}, tail: []float64{5, 5, 5}},
		{name: "peer", single: []float64{1000, 1000, 1200}, busy: []float64{10, 10, 10}, tail: []float64{20, 20, 20}},
	}))
	require.Contains(t, table.String(), "| peer | 1000 | 0.60 (0.50 to 0.90) | 10.0 | 3.00 | 20.0 | 0.25 |\n")
}

func TestWritesTableShowsSharedAndSeparateClients(t *testing.T) {
	var table strings.Builder
	require.NoError(t, writeWrites(&table, []*dedupResult{
		{name: "kvonce", single: []float64{900, 1100}, busy: []float64{30, 30}, separate: []float64{12, 12}},
		{name: "etcd", single: []float64{1000, 1000}, busy: []float64{10, 10}, separate: []float64{6, 6}},
	}))
	require.Contains(t, table.String(), "| etcd | 1000 | 1.00 (0.90 to 1.10) | 10.0 | 3.00 | 6.00 | 2.00 |\n")
}

func TestDedupErrorsNameTheArgument(t *testing.T) {
	for args, want := range map[string]string{
		"-rounds 0": "-rounds is 0", "-duration 0s": "-duration is 0s", "-stored -1": "-stored is -1",
		"-rows put": `unknown row "put"`, "-sustained 0s": "-sustained is 0s", "-round-trip -1s": "-round-trip is -1s",
		"-batches -1s": "-batches is -1s", "-peers redis": `unknown system "redis"`, "etcd": `unexpected argument "etcd"`,
	} {
		_, err := parseDedup(strings.Fields(args))
		require.ErrorContains(t, err, want)
	}
}

func TestOnlyPeersUseTheRelay(t *testing.T) {
	flags := func(s system) []string { return s.withPeersAt(200).flags(0, "data", portsFrom(100), nil) }
	require.Subset(t, flags(systems[0]), []string{"--listen-raft=127.0.0.1:101", "--advertise-raft=127.0.0.1:201"})
	require.Subset(t, flags(systems[1]), []string{"--listen-peer-urls=http://127.0.0.1:101",
		"--initial-advertise-peer-urls=http://127.0.0.1:201", "--advertise-client-urls=http://127.0.0.1:100"})
}

func TestMissingUpkeepIsReported(t *testing.T) {
	require.Equal(t, "seals: [2 1 1]", seals.describe([nodes]int{2, 1, 1}))
	require.Contains(t, seals.describe([nodes]int{1, 1, 0}), "NOT ON EVERY REPLICA")
	require.Contains(t, seals.describe([nodes]int{}), "NONE")
}

func TestMissingServerIsReportedBeforeAnyBuild(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // a build would fail too, with another error
	o, err := parseDedup([]string{"-peers", "valkey,etcd"})
	require.NoError(t, err)
	err = o.run(t.Context(), t.TempDir(), 0)
	require.ErrorContains(t, err, "valkey-server is not in PATH")
	require.ErrorContains(t, err, "-peers")
}
