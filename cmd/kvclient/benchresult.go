package main

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// percentiles lists the latency percentiles to report, in thousandths.
var percentiles = []struct {
	name, field string
	permille    uint64
}{{"p50", "p50", 500}, {"p90", "p90", 900}, {"p95", "p95", 950}, {"p99", "p99", 990}, {"p99.9", "p99_9", 999}}

// show prints the results of a load, as a table with one column per request type or as JSON.
func (b *bench) show(a *app, l *load) error {
	if l.missed > 0 {
		a.hint("%d scheduled requests were not sent; --rate %d needs more --workers or a faster cluster", l.missed, b.rate)
	}
	if a.output == "json" {
		kinds := []fields{}
		for i, name := range b.requests {
			f := l.tallies[i].fields(l.took)
			f["request"] = name
			kinds = append(kinds, f)
		}
		return a.json(fields{"under": b.under, "seconds": l.took.Seconds(), "missed": l.missed, "requests": kinds})
	}
	var rows [][]string
	for i := range b.requests {
		for n, line := range l.tallies[i].lines(l.took) {
			if i == 0 {
				rows = append(rows, line[:1])
			}
			rows[n] = append(rows[n], line[1])
		}
	}
	return a.table("REQUEST "+strings.ToUpper(strings.Join(b.requests, " ")), rows)
}

// lines returns the statistics for one request type as name-value pairs.
func (t *tally) lines(took time.Duration) [][]string {
	l := &t.succeeded
	lines := [][]string{
		{"operations", number(l.count)}, {"a second", fmt.Sprintf("%.1f", t.throughput(took))},
		{"errors", t.errorSummary()}, {"unknown", number(t.unknown)},
		{"min", formatMilliseconds(l.min)}, {"mean", formatMilliseconds(l.mean())},
	}
	for _, p := range percentiles {
		lines = append(lines, []string{p.name, formatMilliseconds(l.percentile(p.permille))})
	}
	return append(lines, []string{"max", formatMilliseconds(l.max)})
}

// errorSummary formats the number of errors for each error code.
func (t *tally) errorSummary() string {
	var list []string
	for _, code := range slices.Sorted(maps.Keys(t.errors)) {
		list = append(list, fmt.Sprintf("%d %s", t.errors[code], code))
	}
	if len(list) == 0 {
		return "0"
	}
	return strings.Join(list, ", ")
}

func (t *tally) fields(took time.Duration) fields {
	l := &t.succeeded
	latency := fields{"min": milliseconds(l.min), "mean": milliseconds(l.mean()), "max": milliseconds(l.max)}
	for _, p := range percentiles {
		latency[p.field] = milliseconds(l.percentile(p.permille))
	}
	errors := fields{}
	for code, n := range t.errors {
		errors[string(code)] = n
	}
	return fields{"operations": l.count, "operations_per_second": t.throughput(took), "errors": errors, "unknown": t.unknown, "latency_ms": latency}
}

// throughput returns the successful requests per second, rounded to one decimal place.
func (t *tally) throughput(took time.Duration) float64 {
	return math.Round(float64(t.succeeded.count)/took.Seconds()*10) / 10
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func formatMilliseconds(d time.Duration) string { return fmt.Sprintf("%.3f ms", milliseconds(d)) }

// progress returns a line that summarizes the load's results so far.
func (l *load) progress(since time.Duration) string {
	succeeded, failed := l.counts()
	return fmt.Sprintf("%d operations, %.0f ops/s, %d errors", succeeded, float64(succeeded)/since.Seconds(), failed)
}
