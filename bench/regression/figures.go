package regression

import (
	"log"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// figures holds one tree's values for a row, by round. [figures.columns] gives their units.
type figures struct {
	rate, tail, nodeCPU, clientCPU, leaderBytes, nodeBytes, memory, perRequest, gap table.Series
}

func (f *figures) add(r workload.Report, clientTime time.Duration, before, after counters) {
	n := float64(r.Deliveries)
	rate, perRequest := n/r.Elapsed.Seconds(), n/(after.requests-before.requests)
	nodeCPU, clientCPU := 1e6*(after.cpuSeconds-before.cpuSeconds)/n, 1e6*clientTime.Seconds()/n
	f.rate, f.perRequest = append(f.rate, rate), append(f.perRequest, perRequest)
	f.nodeCPU, f.clientCPU = append(f.nodeCPU, nodeCPU), append(f.clientCPU, clientCPU)
	f.leaderBytes = append(f.leaderBytes, (after.leaderAllocated-before.leaderAllocated)/n)
	f.nodeBytes = append(f.nodeBytes, (after.allocated-before.allocated)/n)
	f.memory = append(f.memory, after.peakMemory/cluster.Replicas/cluster.Mebibyte)
	if r.P99 > 0 {
		f.tail = append(f.tail, harness.Milliseconds(r.P99))
	}
	log.Printf("  %.0f messages/s, %.1f per request; nodes %.0f µs, client %.0f µs", rate, perRequest, nodeCPU, clientCPU)
}

type column struct {
	title  string
	values table.Series
}

// columns returns the figures that were measured.
func (f figures) columns() []column {
	return slices.DeleteFunc([]column{
		{"Messages/s", f.rate}, {"p99 latency (ms)", f.tail},
		{"Nodes' CPU (µs/message)", f.nodeCPU}, {"Client's CPU (µs/message)", f.clientCPU},
		{"Leader's allocations (bytes/message)", f.leaderBytes}, {"Nodes' allocations (bytes/message)", f.nodeBytes},
		{"Peak memory per node (MiB)", f.memory}, {"Messages per request", f.perRequest}, {"Write gap (ms)", f.gap},
	}, func(c column) bool { return len(c.values) == 0 })
}

// tabulate shows each tree's medians. It then compares the working tree with each other tree, and a
// variant with the release.
func tabulate(trees []tree, measured []figures) *table.Table {
	const current, release = 0, 1
	header := []string{"Version"}
	for _, c := range measured[current].columns() {
		header = append(header, c.title)
	}
	t := table.New(header...)
	for i := range trees {
		t.Add(measured[i].medians(trees[i].name)...)
	}
	compare := func(a, b int) { t.Add(measured[a].ratios(trees[a].name+" / "+trees[b].name, measured[b])...) }
	for i := release; i < len(trees); i++ {
		compare(current, i)
		if isVariant := len(trees[i].config.Flags) > 0; isVariant {
			compare(i, release)
		}
	}
	return t
}

func (f figures) medians(title string) []string {
	cells := []string{title}
	for _, c := range f.columns() {
		cells = append(cells, table.Number(c.values.Median()))
	}
	return cells
}

func (f figures) ratios(title string, other figures) []string {
	cells, divisors := []string{title}, other.columns()
	for i, c := range f.columns() {
		cells = append(cells, c.values.Over(divisors[i].values).String())
	}
	return cells
}
