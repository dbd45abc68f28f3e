package breadth

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// noInterface is the column of a row that measures only the nodes.
const noInterface = "No client"

// pair holds one quantity of both systems, by round.
type pair [2]table.Series

// cell holds the rounds of one operation through one interface.
type cell struct {
	operation
	through                      string
	latency, clientCPU, totalCPU pair
}

func (c *cell) add(system int, s sample) {
	c.latency[system] = append(c.latency[system], s.latency)
	c.clientCPU[system] = append(c.clientCPU[system], s.clientCPU)
	c.totalCPU[system] = append(c.totalCPU[system], s.totalCPU)
}

// comparison is one measurement of both systems, formatted.
type comparison struct{ medians, ratio, ratioWithRange string }

func compareByRatio(p pair) comparison {
	ratios := p[0].Over(p[1])
	medians := table.Number(p[0].Median())
	if wasMeasured := !math.IsNaN(p[0].Median()); wasMeasured {
		medians += " / " + table.Number(p[1].Median())
	}
	return comparison{medians, table.Number(ratios.Median()), ratios.String()}
}

// comparisons returns those of the latency, the client's CPU time and the total CPU time.
func (c cell) comparisons() [3]comparison {
	latency := compareByRatio(c.latency)
	if c.call == protocol.Event {
		// An event often arrives before the response, and a ratio of delays near 0 would be noise.
		latency.ratio = fmt.Sprintf("%+.1f ms", c.latency[0].Median()-c.latency[1].Median())
		latency.ratioWithRange = latency.ratio
	}
	return [3]comparison{latency, compareByRatio(c.clientCPU), compareByRatio(c.totalCPU)}
}

// details returns the cell's row in the table of details.
func (c cell) details() []string {
	columns := []string{c.title, c.through}
	for _, each := range c.comparisons() {
		columns = append(columns, each.medians, each.ratioWithRange)
	}
	return columns
}

// ratios returns the cell's entry in the summary.
func (c cell) ratios() string {
	var ratios []string
	for _, each := range c.comparisons() {
		ratios = append(ratios, each.ratio)
	}
	return strings.Join(ratios, " / ")
}

type cells []cell

func (all cells) print() {
	all.details().Print("Each pair and each ratio is kvonce / etcd, per call. Below 1, kvonce is better.")
	all.summary().Print("Each cell has three ratios of kvonce to etcd: latency / the client's CPU time / " +
		"that with the nodes'.")
}

// details has a row for each cell.
func (all cells) details() *table.Table {
	t := table.New("Operation", "Interface", "Latency, ms", "Ratio", "Client's CPU, ms", "Ratio",
		"With the nodes' CPU, ms", "Ratio")
	for _, c := range all {
		t.Add(c.details()...)
	}
	return t
}

// summary has a row for each operation, and a column for each interface.
func (all cells) summary() *table.Table {
	var interfaces []string
	entries := map[string]map[string]string{} // by operation and interface
	for _, c := range all {
		if !slices.Contains(interfaces, c.through) {
			interfaces = append(interfaces, c.through)
		}
		if entries[c.name] == nil {
			entries[c.name] = map[string]string{}
		}
		entries[c.name][c.through] = c.ratios()
	}
	t := table.New(append([]string{"Operation"}, interfaces...)...)
	for _, o := range allOperations() {
		if entries[o.name] == nil {
			continue
		}
		row := []string{o.title}
		for _, through := range interfaces {
			row = append(row, entries[o.name][through])
		}
		t.Add(row...)
	}
	return t
}
