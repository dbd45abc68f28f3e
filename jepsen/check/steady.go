package check

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// The first 30% of a run is the warm-up. The next 25% is compared with the last 25%, so any
	// usage that grows linearly from 0 doubles between these two windows.
	warmUpPercent, windowPercent = 30, 25
	// growthPercent is the tolerated growth in percent, in addition to the resource's fixed
	// allowance in the slack map.
	growthPercent = 15
	minSamples    = 10
)

// slack is the tolerated growth of each resource, in bytes. It allows for variation in the timing
// of garbage collection, snapshots and compaction. That variation matters most when little data is
// stored.
var slack = map[string]int64{history.Memory: 8 << 20, history.DataDisk: 8 << 20, history.ArchiveDisk: 2 << 20}

// Steady checks that each node's memory and disk use are flat after a warm-up. It compares medians,
// because they are not affected by restarts and compactions.
func Steady(events []history.Event) history.CheckerReport {
	f := &findings{checker: "steady usage"}
	byNode, end := map[string][]history.Event{}, int64(0)
	for _, e := range events {
		if e.Type == history.Usage {
			byNode[e.Node], end = append(byNode[e.Node], e), max(end, e.At)
		}
	}
	f.needAtLeast("nodes with samples", len(byNode), 1)
	var figures []string
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		for _, resource := range slices.Sorted(maps.Keys(slack)) {
			figures = append(figures, f.checkGrowth(byNode[node], resource, end))
		}
	}
	return f.verdict("medians after the warm-up and at the end: %s", strings.Join(figures, ", "))
}

// checkGrowth checks one node's use of one resource, and returns a summary of the measurements.
func (f *findings) checkGrowth(samples []history.Event, resource string, end int64) string {
	name, percent := samples[0].Node+" "+resource, end/100
	early, enoughEarly := medianUsage(samples, resource, warmUpPercent*percent, (warmUpPercent+windowPercent)*percent)
	late, enoughLate := medianUsage(samples, resource, end-windowPercent*percent, end)
	text := fmt.Sprintf("%s %.1f to %.1f MiB", name, float64(early)/(1<<20), float64(late)/(1<<20))
	if !enoughEarly || !enoughLate {
		f.undecided("too few samples of %s", name)
	} else if late > early+early*growthPercent/100+slack[resource] {
		f.add(Growth, name, nil, "%s", text)
	}
	return text
}

func medianUsage(samples []history.Event, resource string, from, to int64) (median int64, enough bool) {
	var values []int64
	for _, e := range samples {
		if e.Text == resource && e.At >= from && e.At <= to {
			values = append(values, e.Bytes)
		}
	}
	if len(values) < minSamples {
		return 0, false
	}
	slices.Sort(values)
	return values[len(values)/2], true
}
