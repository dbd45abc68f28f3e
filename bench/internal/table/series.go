package table

import (
	"fmt"
	"math"
	"slices"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// Never is the time of an event that did not happen. It sorts last for the median.
var Never = math.Inf(1)

// Number formats a value with about three significant digits. NaN stands for a value that was not
// measured.
func Number(v float64) string {
	switch size := math.Abs(v); {
	case math.IsNaN(v):
		return "-"
	case v == Never:
		return "timed out"
	case size >= 100 || v == math.Trunc(v):
		return fmt.Sprintf("%.0f", v)
	case size >= 10:
		return fmt.Sprintf("%.1f", v)
	case size < 0.1:
		return fmt.Sprintf("%.2g", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// Series is one quantity, measured in several rounds or on several nodes.
type Series []float64

// Median returns the median, or NaN if the series is empty.
func (s Series) Median() float64 {
	if len(s) == 0 {
		return math.NaN()
	}
	return harness.Median(s)
}

// String returns the median, and the range if the values differ.
func (s Series) String() string { return withRange(s.Median(), s) }

func withRange(median float64, values Series) string {
	if len(values) == 0 {
		return Number(median)
	}
	least, most := Number(slices.Min(values)), Number(slices.Max(values))
	if least == most {
		return Number(median)
	}
	return fmt.Sprintf("%s (%s to %s)", Number(median), least, most)
}

// Per returns the values divided by a unit.
func (s Series) Per(unit float64) (scaled Series) {
	for _, v := range s {
		scaled = append(scaled, v/unit)
	}
	return scaled
}

// Over divides each round's value by that of another series. The two values of a round are measured
// back to back, so the machine's noise affects both.
func (s Series) Over(other Series) (ratios Series) {
	for round, v := range s {
		ratios = append(ratios, v/other[round])
	}
	return ratios
}

// RatioOfMedians formats the quotient of two medians, which a reader can check against the printed
// values. If the rounds can be paired, it adds the range of their ratios.
func RatioOfMedians(dividend, divisor Series) string {
	if isUselessDivisor(divisor.Median()) {
		return Number(math.NaN())
	}
	ratio := dividend.Median() / divisor.Median()
	if len(dividend) != len(divisor) || slices.ContainsFunc(divisor, isUselessDivisor) {
		return Number(ratio)
	}
	return withRange(ratio, dividend.Over(divisor))
}

func isUselessDivisor(v float64) bool { return v == 0 || v == Never }
