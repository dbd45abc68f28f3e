package integration

import (
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// timedLoad is one way to run testdata/timedinbox.
type timedLoad struct {
	program, mode                    string
	concurrency, messages, failEvery int
}

// BenchmarkBatches compares RunBatch with Run, and with a hand-written batch. The results are medians
// of the rounds' ratios. Use -benchtime 1x.
func BenchmarkBatches(b *testing.B) {
	program := buildIn(b, ".", "timedinbox")
	server, err := sqlserver.StartPostgres("fsync=on", "shared_buffers=1GB", "max_wal_size=8GB", "max_connections=200")
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, server.Close()) })
	w := newWorkload(b, sqlinbox.Postgres, func() (*sqlserver.Server, error) { return server, nil })
	w.fill(0, min(*storedKeys, 100_000), 1<<50, 1)
	w.exec("ANALYZE")
	few, many := *perRound/2, 2**perRound
	batch := timedLoad{program, "batch", 128, many, 0}
	for name, pair := range map[string][2]timedLoad{
		"batch/run-16":     {batch, {program, "run", 16, few, 0}},
		"failing/run-16":   {{program, "batch", 128, *perRound, 100}, {program, "run", 16, few, 100}},
		"batch/run-128":    {batch, {program, "run", min(128, few), few, 0}},
		"batch/by-hand":    {batch, {program, "hand", 128, many, 0}},
		"single-batch/run": {{program, "batch", 1, few / 5, 0}, {program, "run", 1, few / 5, 0}},
	} {
		compareRates(b, name, func(i int) float64 { return w.rateOf(pair[i]) })
	}
}

// compareRates adds a sub-benchmark that reports the median of rate(0) / rate(1). The two take turns
// to go first.
func compareRates(b *testing.B, name string, rate func(int) float64) {
	b.Run(name, func(b *testing.B) {
		var ratios []float64
		var rates [2][]float64
		for round := range *rounds {
			for _, i := range []int{round % 2, 1 - round%2} {
				rates[i] = append(rates[i], rate(i))
			}
			ratios = append(ratios, rates[0][round]/rates[1][round])
		}
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(median(ratios), "ratio")
		b.Logf("%.2f to %.2f; %.0f / %.0f per second",
			slices.Min(ratios), slices.Max(ratios), median(rates[0]), median(rates[1]))
	})
}

func (w *workload) rateOf(l timedLoad, flags ...string) float64 {
	const total = "SELECT SUM(balance) FROM accounts"
	before := w.number(total)
	flags = append(flags, "-dsn", w.server.PostgresDSN()+" search_path="+w.Name, "-mode", l.mode,
		"-concurrency", fmt.Sprint(l.concurrency), "-messages", fmt.Sprint(l.messages), "-fail", fmt.Sprint(l.failEvery))
	output, err := exec.CommandContext(w.t.Context(), l.program, flags...).CombinedOutput()
	require.NoError(w.t, err, "%s", output)
	require.EqualValues(w.t, l.messages, w.number(total)-before)
	rate, err := strconv.ParseFloat(strings.TrimSpace(string(output)), 64)
	require.NoError(w.t, err)
	return rate
}

// BenchmarkKeySize reports PostgreSQL's disk space for each key that RunBatch has stored. Use -benchtime 1x.
func BenchmarkKeySize(b *testing.B) {
	w := newWorkload(b, sqlinbox.Postgres, sharedServers[sqlinbox.Postgres])
	w.rateOf(timedLoad{buildIn(b, ".", "timedinbox"), "batch", 128, *perRound, 0})
	b.ReportMetric(0, "ns/op")
	for unit, size := range map[string]string{
		"B/key":             "pg_total_relation_size('kvonce_inbox_messages')",
		"primary-key-B/key": "pg_relation_size('kvonce_inbox_messages_pkey')",
	} {
		b.ReportMetric(float64(w.number("SELECT "+size))/float64(*perRound), unit)
	}
}
