package regression

import (
	"strings"
	"testing"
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

func TestTableShowsMediansOfPairedRatios(t *testing.T) {
	f := make([]figures, 2)
	used := counters{cpuSeconds: 0.4, requests: 40, allocated: 12e5, leaderAllocated: 8e5, peakMemory: 300 << 20}
	for i, rounds := range [][]int64{{2000, 4000, 5000}, {1000, 4000, 2000}} {
		for _, n := range rounds {
			report := workload.Report{Deliveries: n, Elapsed: time.Second, P99: time.Millisecond}
			f[i].add(report, 40*time.Millisecond, counters{}, used)
		}
	}
	trees := []tree{{name: "new"}, {name: "old"}}
	require.Contains(t, tabulate(trees, f).String(), "| new | 4000 | 1 | 100 | 10 | 200 | 300 | 100 | 100 |\n")
	f = []figures{{gap: []float64{10, 20, 30}}, {gap: []float64{20, 40, 10}}} // the medians are equal
	require.Contains(t, tabulate(trees, f).String(), "| new / old | 0.50 (0.50 to 3) |\n")
}

func TestErrorsNameTheArgument(t *testing.T) {
	t.Setenv("KVONCE_TEST_BROKERS", t.TempDir())
	for args, want := range map[string]string{
		"-rounds 0": "-rounds is 0", "-requests 3": "-requests is 3", "-rows put": `unknown row "put"`,
		"-rows kafka,put1": "KVONCE_TEST_BROKERS",
	} {
		_, err := parse(strings.Fields(args))
		require.ErrorContains(t, err, want)
	}
}
