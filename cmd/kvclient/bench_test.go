package main

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/bench"
)

func TestBenchUsageErrorsSendNothing(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"bench":                                 "requires a subcommand",
		"bench fly":                             `unknown command "bench fly"`,
		"bench put key":                         "bench put takes no arguments",
		"bench put --workers 0":                 "--workers is 0",
		"bench put --duration -1s":              "--duration is -1s",
		"bench put --duration 0s":               "--duration or --ops must",
		"bench put --ops 0":                     "--duration or --ops must",
		"bench put --warm-up -1s":               "--warm-up is -1s",
		"bench put --keys 0":                    "--keys is 0",
		"bench put --under=":                    "--under is empty",
		"bench put --under a/ --key-size 5":     "--key-size is 5, must be 6 to 65536 for 10000 keys under a/",
		"bench put --value-size 99999999999999": "--value-size is 99999999999999, must be 0 to",
		"bench put --consistency serializable":  "unknown flag: --consistency",
		"bench increment --value-size 5":        "unknown flag: --value-size",
		"bench get --consistency eventual":      `--consistency is "eventual"`,
		"bench get --reads 5":                   "unknown flag: --reads",
		"bench mixed --reads 101":               "--reads is 101",
	} {
		r := kvclient("", strings.Fields(line)...)
		require.Equal(t, exitUsage, r.code, "%s: %s", line, r.stderr)
		require.Contains(t, r.stderr, want, line)
		require.Empty(t, r.stdout)
	}
	require.Equal(t, exitUnavailable, kvclient("", "bench", "put").code, "a valid command must get as far as connecting")
}

// Scripts depend on the field names, so they must not change.
func TestBenchResultInEachOutputFormat(t *testing.T) {
	var gets, puts bench.Tally
	for n := range 1000 {
		gets.Succeeded.Add(time.Duration(n+1) * time.Millisecond)
	}
	puts.Succeeded.Add(time.Millisecond)
	puts.Errors, puts.Unknown = map[client.Code]uint64{"BUSY": 1, client.CodeUnanswered: 2}, 2
	measured := &bench.Result{Tallies: []bench.Tally{gets, puts}, Took: 2 * time.Second, Missed: 5}
	o := &benchOptions{Options: bench.Options{Requests: []string{"get", "put"}, Under: "b/", Rate: 10}}
	plain, table, json := renderFormats(t, func(a *app) error {
		a.stderr = &strings.Builder{}
		return benchReporter{a, o}.Result(measured)
	})
	require.Equal(t, table, plain)
	require.Equal(t, `REQUEST     GET          PUT
operations  1000         1
a second    500.0        0.5
errors      0            1 BUSY, 2 UNANSWERED
unknown     0            2
min         1.000 ms     1.000 ms
mean        500.500 ms   1.000 ms
p50         501.219 ms   1.000 ms
p90         901.775 ms   1.000 ms
p95         952.107 ms   1.000 ms
p99         994.050 ms   1.000 ms
p99.9       1000.000 ms  1.000 ms
max         1000.000 ms  1.000 ms
`, plain)
	require.JSONEq(t, `{"under": "b/", "seconds": 2, "missed": 5, "requests": [
		{"request": "get", "operations": 1000, "operations_per_second": 500, "errors": {}, "unknown": 0, "latency_ms":
			{"min": 1, "mean": 500.5, "p50": 501.219, "p90": 901.775, "p95": 952.107, "p99": 994.05, "p99_9": 1000, "max": 1000}},
		{"request": "put", "operations": 1, "operations_per_second": 0.5, "errors": {"BUSY": 1, "UNANSWERED": 2}, "unknown": 2, "latency_ms":
			{"min": 1, "mean": 1, "p50": 1, "p90": 1, "p95": 1, "p99": 1, "p99_9": 1, "max": 1}}]}`, json)
}

// checkBenchCommands runs each benchmark briefly and checks that it leaves no keys behind.
func (b *binary) checkBenchCommands() {
	b.t.Helper()
	for _, c := range benchCommands {
		args := append(strings.Fields(c.name), "--ops", "40", "--warm-up", "1ms", "--workers", "8", "--keys", "10", "-o", "json")
		r := b.run("", args...)
		require.Equal(b.t, result{exitOK, r.stdout, ""}, r, c.name)
		var report struct {
			Requests []struct {
				Operations int
				Latency    struct{ Min, P50, Max float64 } `json:"latency_ms"`
			}
		}
		require.NoError(b.t, json.Unmarshal([]byte(r.stdout), &report))
		operations := 0
		for _, x := range report.Requests {
			operations += x.Operations
			require.LessOrEqual(b.t, x.Latency.Min, x.Latency.P50)
			require.LessOrEqual(b.t, x.Latency.P50, x.Latency.Max)
		}
		require.Equal(b.t, 40, operations, c.name)
	}
	require.Empty(b.t, b.run("", "list", "bench/").stdout)

	const one = "bench put --ops 1 --warm-up 0s --keys 1 --key-size 6 --under kept/ --keep"
	require.Zero(b.t, b.run("", strings.Fields(one)...).code)
	require.Equal(b.t, "kept/0\n", b.run("", "list", "kept/").stdout)
	r := b.run("", "bench", "put", "--under", "kep")
	require.Equal(b.t, exitUsage, r.code)
	require.Contains(b.t, r.stderr, "key kept/0 already exists")
	b.checkInterruptedBench()
}

// checkInterruptedBench cancels a benchmark's context, as a signal would, after some requests have
// completed.
func (b *binary) checkInterruptedBench() {
	b.t.Helper()
	ctx, cancel := context.WithCancel(b.t.Context())
	defer cancel()
	var out, errs bytes.Buffer
	a := &app{args: strings.Fields("bench put --duration 1h --warm-up 0s --endpoints " + b.endpoints), stdout: &cli.Output{Writer: &out}, stderr: &errs}
	code := make(chan int, 1)
	go func() { code <- a.run(ctx) }()
	require.Eventually(b.t, func() bool { return strings.Count(b.run("", "list", "bench/").stdout, "\n") > 2 }, time.Minute, time.Millisecond)
	cancel()
	require.Equal(b.t, exitInterrupted, <-code)
	require.Contains(b.t, errs.String(), "INTERRUPTED")
	require.Regexp(b.t, `(?m)^operations +[1-9]`, out.String())
	require.Empty(b.t, b.run("", "list", "bench/").stdout)
}
