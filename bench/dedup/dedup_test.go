package dedup

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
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

func (s *fakeSystem) Process(_ context.Context, key, account string, content []byte) (bool, error) {
	duplicate := s.seen[key]
	if len(s.seen) < s.limit {
		s.seen[key] = true
	}
	if s.applies(duplicate) {
		s.accounts[account] = content
	}
	return duplicate, nil
}

func (s *fakeSystem) Read(_ context.Context, account string) ([]byte, error) {
	return s.accounts[account], nil
}

func TestLostOrRepeatedEffectFailsTheBenchmark(t *testing.T) {
	for want, applies := range map[string]bool{"had no effect": false, "a duplicate of message": true} {
		s := remembering(1000)
		s.applies = func(bool) bool { return applies }
		m := &messages{Processor: s}
		_, err := m.run(t.Context(), harness.Load{InFlight: 1, Duration: time.Minute, Limit: 100})
		require.NoError(t, err)
		require.ErrorContains(t, m.redeliverOld(t.Context(), lateRedeliveries), want)
	}
}

func TestOneDeliveryInTenIsADuplicate(t *testing.T) {
	m := &messages{Processor: remembering(1000)}
	done, err := m.run(t.Context(), harness.Load{InFlight: 1, Duration: time.Minute, Limit: 100})
	require.NoError(t, err)
	require.Len(t, done.Latencies, 100)
	require.EqualValues(t, 90, m.sent.Load())
	require.NoError(t, m.redeliverOld(t.Context(), lateRedeliveries))
}

func TestMissedDuplicateFailsTheBenchmark(t *testing.T) {
	m := &messages{Processor: remembering(50)}
	_, err := m.run(t.Context(), harness.Load{InFlight: 1, Duration: time.Minute, Limit: 100})
	require.ErrorContains(t, err, "duplicate is false, but should be true")
	m.Processor = remembering(0)
	require.ErrorContains(t, m.redeliverOld(t.Context(), lateRedeliveries), "duplicate is false")
}

func TestTableShowsRatiosOfMediansWithTheirRange(t *testing.T) {
	printed := messageTable([]*result{
		{name: "kvonce", single: []float64{600, 900, 600}, busy: []float64{30, 30, 30}, tail: []float64{5, 5, 5}},
		{name: "peer", single: []float64{1000, 1000, 1200}, busy: []float64{10, 10, 10}, tail: []float64{20, 20, 20}},
	})
	require.Contains(t, printed.String(), "| peer | 1000 | 0.60 (0.50 to 0.90) | 10 | 3 | 20 | 0.25 |\n")
}

func TestWritesTableShowsSharedAndSeparateClients(t *testing.T) {
	printed := writeTable([]*result{
		{name: "kvonce", single: []float64{900, 1100}, busy: []float64{30, 30}, separate: []float64{12, 12}},
		{name: "etcd", single: []float64{1000, 1000}, busy: []float64{10, 10}, separate: []float64{6, 6}},
	})
	require.Contains(t, printed.String(), "| etcd | 1000 | 1 (0.90 to 1.10) | 10 | 3 | 6 | 2 |\n")
}

func TestErrorsNameTheArgument(t *testing.T) {
	for args, want := range map[string]string{
		"-rounds 0": "-rounds is 0", "-duration 0s": "-duration is 0s", "-stored -1": "-stored is -1",
		"-rows put": `unknown row "put"`, "-sustained 0s": "-sustained is 0s", "-round-trip -1s": "-round-trip is -1s",
		"-batches -1s": "-batches is -1s", "-peers redis": `unknown system "redis"`, "etcd": `unexpected argument "etcd"`,
		"-kills 0": "-kills is 0", "-keys 0": "-keys is 0",
	} {
		_, err := parse(strings.Fields(args))
		require.ErrorContains(t, err, want)
	}
}

func TestMissingUpkeepIsReported(t *testing.T) {
	require.Equal(t, "seals: [2 1 1]", seals.describe([cluster.Replicas]int{2, 1, 1}))
	require.Contains(t, seals.describe([cluster.Replicas]int{1, 1, 0}), "NOT ON EVERY REPLICA")
	require.Contains(t, seals.describe([cluster.Replicas]int{}), "NONE")
}

func TestMissingServerIsReportedBeforeAnyBuild(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // a build would fail too, with another error
	err := Run(t.Context(), []string{"-peers", "valkey,etcd", "-dir", t.TempDir()})
	require.ErrorContains(t, err, "valkey-server is not in PATH")
	require.ErrorContains(t, err, "-peers")
}

func TestRowsAboutPlainKeysNeedNoInstalledServer(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	b, err := parse([]string{"-rows", "writes,failover,memory,large"})
	require.NoError(t, err)
	require.NoError(t, b.findServers())
}

// choosySystem is twice as fast with batches of 64 or 500 messages.
type choosySystem struct{ workload.Processor }

func (choosySystem) ProcessBatch(_ context.Context, batch []workload.Delivery) (duplicates []bool, _ error) {
	if time.Sleep(time.Second); len(batch) != 64 && len(batch) != 500 {
		time.Sleep(time.Second)
	}
	for _, d := range batch {
		duplicates = append(duplicates, d.Again)
	}
	return duplicates, nil
}

func TestEachSystemGetsItsFastestBatchSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &messages{Processor: choosySystem{}}
		fastest, err := m.fastestBatchings(t.Context(), time.Minute)
		require.NoError(t, err)
		for _, b := range fastest {
			require.NoError(t, b.measure(t.Context(), m, time.Minute))
		}
		printed := batchTable([]*result{{name: "choosy", batches: fastest}, {name: "single only"}})
		require.Contains(t, printed.String(), "| choosy | 256 | 4 × 64 | 256 |")
		require.Contains(t, printed.String(), "| choosy | 1000 | 2 × 500 | 1000 |")
	})
}

func TestLongestGapIncludesRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const killedAt, outage = 100 * time.Millisecond, time.Second
		begin := time.Now()
		killed := func() bool { return time.Since(begin) >= killedAt }
		gap, err := longestGap(t.Context(), func(context.Context, int64) error {
			if killed() && time.Since(begin) < killedAt+outage {
				return errors.New("no leader")
			}
			time.Sleep(time.Millisecond)
			return nil
		}, killed)
		require.NoError(t, err)
		require.Equal(t, outage+time.Millisecond, gap)
		require.Equal(t, killedAt+gap+gapMargin, time.Since(begin))
	})
}
