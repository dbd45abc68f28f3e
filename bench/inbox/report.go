package main

import (
	"fmt"
	"io"
	"log"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// series is one quantity, measured in several rounds or on several nodes.
type series []float64

func single(v float64) series { return series{v} }

func (s series) median() float64 { return harness.Median(s) }

// maxIncrease returns the largest increase of any value over the corresponding value in an earlier
// series.
func (s series) maxIncrease(earlier series) (most float64) {
	for i, v := range s {
		most = max(most, v-earlier[i])
	}
	return most
}

// per returns the values divided by a unit.
func (s series) per(unit float64) (scaled series) {
	for _, v := range s {
		scaled = append(scaled, v/unit)
	}
	return scaled
}

// String returns the median, and the range if the values differ.
func (s series) String() string {
	low, high := formatNumber(slices.Min(s)), formatNumber(slices.Max(s))
	if low == high {
		return low
	}
	return fmt.Sprintf("%s (%s to %s)", formatNumber(s.median()), low, high)
}

func formatNumber(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}

// report collects the rows of the result table.
type report struct {
	rows       []string
	hasTargets bool // the last two columns hold a target and whether it is met
}

func (r *report) add(name string, values series) { r.addRow(name, values.String(), "", "") }

// compare adds a row with the ratio of the two medians.
func (r *report) compare(name string, values series, referenceName string, reference series) {
	ratio := fmt.Sprintf("%.2f", values.median()/reference.median())
	r.addRow(name, values.String(), referenceName+": "+reference.String(), ratio)
}

// judge adds a row with a target.
func (r *report) judge(name string, values series, target string, met bool) {
	verdict := "NO"
	if met {
		verdict = "yes"
	}
	r.addRow(name, values.String(), target, verdict)
}

func (r *report) addRow(name, value, reference, ratio string) {
	row := fmt.Sprintf("| %s | %s | %s | %s |", name, value, reference, ratio)
	log.Print(row)
	r.rows = append(r.rows, row)
}

func (r *report) write(w io.Writer) error {
	if len(r.rows) == 0 {
		return nil
	}
	columns := "Compared with | Ratio"
	if r.hasTargets {
		columns = "Target | Met"
	}
	_, err := fmt.Fprintf(w, "| Measurement | Median (range) | %s |\n|---|---|---|---|\n%s\n", columns, strings.Join(r.rows, "\n"))
	return err
}
