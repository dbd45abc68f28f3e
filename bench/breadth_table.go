package main

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/bench/internal/breadth"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	// noInterface is the column of a row that measures only the nodes.
	noInterface = "No client"
	notMeasured = "-"
)

// breadthCell holds the rounds of one operation through one interface.
type breadthCell struct {
	operation
	through                      string
	latency, clientCPU, totalCPU row
}

func (c *breadthCell) add(system int, s sample) {
	c.latency.values[system] = append(c.latency.values[system], s.latency)
	c.clientCPU.values[system] = append(c.clientCPU.values[system], s.clientCPU)
	c.totalCPU.values[system] = append(c.totalCPU.values[system], s.totalCPU)
}

// comparison is one measurement of both systems, formatted.
type comparison struct{ medians, ratio, ratioWithRange string }

func compareByRatio(r row) comparison {
	ours, theirs := harness.Median(r.values[0]), harness.Median(r.values[1])
	if math.IsNaN(ours) {
		return comparison{notMeasured, notMeasured, notMeasured}
	}
	ratios := spreadOf(r.ratios())
	return comparison{formatNumber(ours) + " / " + formatNumber(theirs), formatNumber(ratios.Median), ratios.String()}
}

// comparisons returns those of the latency, the client's CPU time and the total CPU time.
func (c breadthCell) comparisons() [3]comparison {
	latency := compareByRatio(c.latency)
	if c.call == breadth.Event {
		// An event often arrives before the response, and a ratio of delays near 0 would be noise.
		latency.ratio = fmt.Sprintf("%+.1f ms", harness.Median(c.latency.values[0])-harness.Median(c.latency.values[1]))
		latency.ratioWithRange = latency.ratio
	}
	return [3]comparison{latency, compareByRatio(c.clientCPU), compareByRatio(c.totalCPU)}
}

// line returns the cell's row in the table of details.
func (c breadthCell) line() string {
	columns := []string{c.title, c.through}
	for _, each := range c.comparisons() {
		columns = append(columns, each.medians, each.ratioWithRange)
	}
	return markdownRow(columns)
}

// ratios returns the cell's entry in the summary.
func (c breadthCell) ratios() string {
	var ratios []string
	for _, each := range c.comparisons() {
		ratios = append(ratios, each.ratio)
	}
	return strings.Join(ratios, " / ")
}

type breadthCells []breadthCell

// details returns a table with a row for each cell.
func (cells breadthCells) details() string {
	lines := markdownHeader("Operation", "Interface", "Latency, ms", "Ratio", "Client's CPU, ms", "Ratio",
		"With the nodes' CPU, ms", "Ratio")
	for _, c := range cells {
		lines = append(lines, c.line())
	}
	return "Each pair and each ratio is kvonce / etcd, per call. Below 1, kvonce is better.\n\n" +
		strings.Join(lines, "\n") + "\n"
}

// summary returns a table with a row for each operation, and a column for each interface.
func (cells breadthCells) summary() string {
	var interfaces []string
	entries := map[string]map[string]string{} // by operation and interface
	idle := ""
	for _, c := range cells {
		if c.through == noInterface {
			total := compareByRatio(c.totalCPU)
			idle = fmt.Sprintf("\nAn idle cluster's CPU time is %s times etcd's: %s ms per second.\n", total.ratio, total.medians)
			continue
		}
		if !slices.Contains(interfaces, c.through) {
			interfaces = append(interfaces, c.through)
		}
		if entries[c.name] == nil {
			entries[c.name] = map[string]string{}
		}
		entries[c.name][c.through] = c.ratios()
	}
	lines := markdownHeader(append([]string{"Operation"}, interfaces...)...)
	for _, o := range slices.Concat(operationGroups...) {
		if entries[o.name] == nil {
			continue
		}
		columns := []string{o.title}
		for _, through := range interfaces {
			columns = append(columns, entries[o.name][through])
		}
		lines = append(lines, markdownRow(columns))
	}
	return "Each cell has three ratios of kvonce to etcd: latency / the client's CPU time / that with the nodes'.\n\n" +
		strings.Join(lines, "\n") + "\n" + idle
}

func markdownHeader(titles ...string) (lines []string) {
	return []string{markdownRow(titles), strings.Repeat("|---", len(titles)) + "|"}
}

func markdownRow(columns []string) string { return "| " + strings.Join(columns, " | ") + " |" }
