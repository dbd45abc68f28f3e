package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/bench/internal/workload"
)

func TestWrongCountFailsTheTrial(t *testing.T) {
	run := trial{Job: workload.Job{Call: workload.Run, Backlog: 100}, distinct: 90}
	report := workload.Report{Deliveries: 100, Distinct: 90}
	require.NoError(t, run.verify(report, 90, 90))
	require.ErrorContains(t, run.verify(report, 91, 90), "91 writes")
	require.ErrorContains(t, run.verify(report, 90, 89), "89 inbox records")
	report.Distinct = 100
	require.ErrorContains(t, run.verify(report, 100, 100), "Kafka holds 90 messages")
}

func TestBatchRowShowsFiguresPerMessage(t *testing.T) {
	var ours, theirs figures
	for _, n := range []int64{2000, 4000, 5000} {
		ours.add(workload.Report{Deliveries: n, Elapsed: time.Second}, 0.4, 0.04, 40)
		theirs.add(workload.Report{Deliveries: 2000, Elapsed: time.Second}, 0.4, 0.08, 2000)
	}
	ours.nodeBytes, theirs.nodeBytes = []float64{300, 300, 300}, []float64{400, 400, 400}
	require.Equal(t, "| Batches, 256 in flight | 4000 (2000 to 5000) | 2000 | 2.00 (1.00 to 2.50) | 1 "+
		"| 100 | 200 | 0.50 (0.40 to 1.00) | 10.0 | 40.0 | 0.25 (0.20 to 0.50) | 300 | 400 | 0.75 | 100 |\n", batchRows[0].format(ours, theirs))
}

func TestBatchErrorsNameTheArgument(t *testing.T) {
	t.Setenv("KVONCE_TEST_BROKERS", t.TempDir())
	for args, want := range map[string]string{
		"-rounds 0": "-rounds is 0", "-requests 3": "-requests is 3", "-rows put": `unknown row "put"`,
		"-rows kafka,put1": "KVONCE_TEST_BROKERS",
	} {
		_, err := parseBatch(strings.Fields(args))
		require.ErrorContains(t, err, want)
	}
}

// choosySystem is twice as fast with batches of 64 or 500 messages.
type choosySystem struct{ processor }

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
		m := &messages{processor: choosySystem{}}
		fastest, err := m.fastestBatchings(t.Context(), time.Minute)
		require.NoError(t, err)
		for _, b := range fastest {
			require.NoError(t, b.measure(t.Context(), m, time.Minute))
		}
		table := batchTable([]*dedupResult{{name: "choosy", batches: fastest}, {name: "single only"}})
		require.Contains(t, table, "| choosy | 256 | 4 × 64 | 256 |")
		require.Contains(t, table, "| choosy | 1000 | 2 × 500 | 1000 |")
	})
}
