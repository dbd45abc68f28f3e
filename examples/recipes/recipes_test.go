package recipes

import (
	"context"
	"errors"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const noonKey = "2027-01-31T12:00:00Z"

var noon = time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestManualShowsTheRecipes(t *testing.T) {
	doctest.Excerpts(t, "docs/store/transactions.md", "examples/recipes/counter.go")
	doctest.Excerpts(t, "docs/store/keys.md", "examples/recipes/claim.go")
	doctest.Excerpts(t, "docs/store/from-etcd.md", "examples/recipes/etcd.go")
}

func TestRecipes(t *testing.T) {
	cluster := clustertest.Start(t, localcluster.Config{Nodes: 1})
	open := func() *client.Client {
		c, err := client.Open(t.Context(), client.WithEndpoints(cluster.Endpoints()...))
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, c.Close(context.Background())) })
		return c
	}
	s := instances{open(), open()}
	t.Run("a subscription misses no change", s.subscription) // first, to start at revision 0
	t.Run("racing updates all count and keep the TTL", s.racingUpdates)
	t.Run("a renewal reports lost keys", s.renewal)
	t.Run("an expired claim cannot change its successor's key", s.expiredClaim)
	t.Run("the newest key is the last", s.newest)
	t.Run("racing first increments all count", s.racingIncrements)
	t.Run("a debit and a decline are final", s.debits)
	t.Run("a busy counter expires", s.busyCounter)
	t.Run("clocks and time zones differ", s.differentClocks)
	t.Run("a failed run waits for an operator", s.failedRun)
	t.Run("a run that did nothing is retried", s.unsentRun)
	t.Run("a run that ends during shutdown is recorded", s.shutdown)
}

type instances [2]*client.Client

func (s instances) racingIncrements(t *testing.T) {
	counts, errs := make([]int64, 8), make([]error, 8)
	var calls sync.WaitGroup
	for i := range counts {
		calls.Go(func() { counts[i], errs[i] = Count(t.Context(), s[i%2], "race", time.Hour) })
	}
	calls.Wait()
	require.NoError(t, errors.Join(errs...))
	require.ElementsMatch(t, []int64{1, 2, 3, 4, 5, 6, 7, 8}, counts)
}

// If an increment removed or extended the TTL, the counter would never start again.
func (s instances) busyCounter(t *testing.T) {
	_, err := Count(t.Context(), s[0], "busy", 300*time.Millisecond)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		n, err := Count(t.Context(), s[1], "busy", time.Hour)
		return err == nil && n == 1
	}, time.Minute, 10*time.Millisecond)
	got, err := s[0].Get(t.Context(), "busy")
	require.NoError(t, err)
	require.Positive(t, got.TTL, "the next window expires too")
}

// runLog is a job that records the keys of its runs.
type runLog []string

func (l *runLog) job(_ context.Context, w *client.Work) ([]byte, error) {
	*l = append(*l, w.Message.Key)
	return nil, nil
}

func (s instances) differentClocks(t *testing.T) {
	var runs runLog
	india := time.FixedZone("IST", 5*3600+1800)
	for _, minutes := range []time.Duration{5, 40, 61, 65} {
		now := noon.Add(minutes * time.Minute)
		require.NoError(t, runHour(t.Context(), s[0], "clocks", now, runs.job))
		require.NoError(t, runHour(t.Context(), s[1], "clocks", now.Add(-3*time.Minute).In(india), runs.job))
	}
	require.Equal(t, runLog{noonKey, "2027-01-31T13:00:00Z"}, runs)
}

func (s instances) failedRun(t *testing.T) {
	var runs runLog
	var meanwhile error
	failure := errors.New("the database is down")
	err := runHour(t.Context(), s[0], "failing", noon, func(ctx context.Context, _ *client.Work) ([]byte, error) {
		record, err := s[1].Inbox().Message(ctx, "failing", noonKey)
		require.NoError(t, err)
		require.True(t, record.External, "a crash at this point must leave the run uncertain")
		meanwhile = runHour(t.Context(), s[1], "failing", noon, runs.job)
		return nil, failure
	})
	require.ErrorIs(t, err, failure)
	require.ErrorIs(t, meanwhile, client.ErrInProgress)

	require.ErrorIs(t, runHour(t.Context(), s[1], "failing", noon, runs.job), client.ErrUncertain)
	require.Empty(t, runs)
}

func (s instances) unsentRun(t *testing.T) {
	failure := errors.New("the database refused the connection")
	err := runHour(t.Context(), s[0], "unsent", noon, func(context.Context, *client.Work) ([]byte, error) {
		return nil, client.NotSent(failure)
	})
	require.ErrorIs(t, err, failure)
	var runs runLog
	require.NoError(t, runHour(t.Context(), s[1], "unsent", noon, runs.job))
	require.Equal(t, runLog{noonKey}, runs)
}

func (s instances) shutdown(t *testing.T) {
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	Hourly(ctx, s[0], "report", func(_ context.Context, w *client.Work) ([]byte, error) {
		stop()
		w.Txn.Then(client.OpIncrement("reports", 1))
		return nil, nil
	})
	require.Eventually(t, func() bool {
		got, err := s[1].Get(t.Context(), "reports")
		return err == nil && string(got.Value) == "1"
	}, time.Minute, 10*time.Millisecond)
}
