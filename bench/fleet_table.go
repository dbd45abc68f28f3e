package main

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// never is the time of an event that did not happen within -patience. It sorts last for the median.
var never = math.Inf(1)

// fleetFigure is one measurement of a trial.
type fleetFigure struct {
	name  string
	value float64
}

// fleetTable holds the figures of one case.
type fleetTable struct {
	systems, rows []string
	values        map[fleetCell][]float64
}

type fleetCell struct{ row, system string }

func (t *fleetTable) add(system string, measured []fleetFigure) {
	if t.values == nil {
		t.values = map[fleetCell][]float64{}
	}
	for _, f := range measured {
		if !slices.Contains(t.rows, f.name) {
			t.rows = append(t.rows, f.name)
		}
		cell := fleetCell{f.name, system}
		t.values[cell] = append(t.values[cell], f.value)
	}
}

// String shows the medians with their ranges, and each time also relative to etcd's.
func (t *fleetTable) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "| Measurement | %s |\n|---|%s\n", strings.Join(t.systems, " | "), strings.Repeat("---|", len(t.systems)))
	for _, row := range t.rows {
		b.WriteString(t.line(row, row, formatRounds))
		etcd := t.values[fleetCell{row, "etcd"}]
		if name, isTime := strings.CutSuffix(row, " (s)"); isTime && len(etcd) > 0 && harness.Median(etcd) != never {
			b.WriteString(t.line(name+" / etcd's", row, func(values []float64) string {
				return formatFigure(harness.Median(values) / harness.Median(etcd))
			}))
		}
	}
	return b.String()
}

func (t *fleetTable) line(title, row string, format func([]float64) string) string {
	cells := make([]string, len(t.systems))
	for i, system := range t.systems {
		if values := t.values[fleetCell{row, system}]; len(values) > 0 {
			cells[i] = format(values)
		}
	}
	return fmt.Sprintf("| %s | %s |\n", title, strings.Join(cells, " | "))
}

func formatRounds(values []float64) string {
	s := spreadOf(values)
	if s.Least == s.Most {
		return formatFigure(s.Median)
	}
	return fmt.Sprintf("%s (%s to %s)", formatFigure(s.Median), formatFigure(s.Least), formatFigure(s.Most))
}

func formatFigure(v float64) string {
	switch v {
	case never:
		return "timed out"
	case math.Trunc(v):
		return fmt.Sprintf("%.0f", v)
	}
	return formatNumber(v)
}
