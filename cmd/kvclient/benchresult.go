package main

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/cli/bench"
)

// percentiles lists the latency percentiles to report, in thousandths.
var percentiles = []struct {
	name, field string
	permille    uint64
}{{"p50", "p50", 500}, {"p90", "p90", 900}, {"p95", "p95", 950}, {"p99", "p99", 990}, {"p99.9", "p99_9", 999}}

// benchReporter prints the output of a benchmark.
type benchReporter struct {
	app     *app
	options *benchOptions
}

// Progress implements bench.Reporter.
func (r benchReporter) Progress(counts func() (succeeded, failed uint64)) (stop func()) {
	return r.app.showProgress(r.options.verbose, func(since time.Duration) string {
		succeeded, failed := counts()
		return fmt.Sprintf("%d operations, %.0f ops/s, %d errors", succeeded, float64(succeeded)/since.Seconds(), failed)
	})
}

// Result implements bench.Reporter. It prints JSON, or a table with one column per request type.
func (r benchReporter) Result(result *bench.Result) error {
	a, o := r.app, r.options
	if result.Missed > 0 {
		a.hint("%d scheduled requests were not sent; --rate %d needs more --workers or a faster cluster", result.Missed, o.Rate)
	}
	if a.output == "json" {
		kinds := []fields{}
		for i, name := range o.Requests {
			f := tallyFields(&result.Tallies[i], result.Took)
			f["request"] = name
			kinds = append(kinds, f)
		}
		return a.json(fields{"under": o.Under, "seconds": result.Took.Seconds(), "missed": result.Missed, "requests": kinds})
	}
	var rows [][]string
	for i := range o.Requests {
		for n, line := range tallyLines(&result.Tallies[i], result.Took) {
			if i == 0 {
				rows = append(rows, line[:1])
			}
			rows[n] = append(rows[n], line[1])
		}
	}
	return a.table("REQUEST "+strings.ToUpper(strings.Join(o.Requests, " ")), rows)
}

// tallyLines returns the statistics for one request type as name-value pairs.
func tallyLines(t *bench.Tally, took time.Duration) [][]string {
	l := &t.Succeeded
	lines := [][]string{
		{"operations", number(l.Count)}, {"a second", fmt.Sprintf("%.1f", throughput(t, took))},
		{"errors", errorSummary(t)}, {"unknown", number(t.Unknown)},
		{"min", formatMilliseconds(l.Min)}, {"mean", formatMilliseconds(l.Mean())},
	}
	for _, p := range percentiles {
		lines = append(lines, []string{p.name, formatMilliseconds(l.Percentile(p.permille))})
	}
	return append(lines, []string{"max", formatMilliseconds(l.Max)})
}

// errorSummary formats the number of errors for each error code.
func errorSummary(t *bench.Tally) string {
	var list []string
	for _, code := range slices.Sorted(maps.Keys(t.Errors)) {
		list = append(list, fmt.Sprintf("%d %s", t.Errors[code], code))
	}
	if len(list) == 0 {
		return "0"
	}
	return strings.Join(list, ", ")
}

func tallyFields(t *bench.Tally, took time.Duration) fields {
	l := &t.Succeeded
	latency := fields{"min": milliseconds(l.Min), "mean": milliseconds(l.Mean()), "max": milliseconds(l.Max)}
	for _, p := range percentiles {
		latency[p.field] = milliseconds(l.Percentile(p.permille))
	}
	errors := fields{}
	for code, n := range t.Errors {
		errors[string(code)] = n
	}
	return fields{"operations": l.Count, "operations_per_second": throughput(t, took), "errors": errors, "unknown": t.Unknown, "latency_ms": latency}
}

// throughput returns the successful requests per second, rounded to one decimal place.
func throughput(t *bench.Tally, took time.Duration) float64 {
	return math.Round(float64(t.Succeeded.Count)/took.Seconds()*10) / 10
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func formatMilliseconds(d time.Duration) string { return fmt.Sprintf("%.3f ms", milliseconds(d)) }
