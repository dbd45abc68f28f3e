package check

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// archiveSlack is the archive's part of the fixed 1.5 GB in the disk formula. Without a
	// separate limit, that allowance would hide everything that a short round can write.
	archiveSlack = 8 << 20
	// A node has until it has taken reclaimSnapshots snapshots and reclaimTime has passed to return
	// to the formulas. It keeps two snapshots, and cleans its archive after the third.
	reclaimSnapshots = 4
	reclaimTime      = int64(40 * time.Second)
)

// Footprints checks that each node's memory and disk use return to the formulas in
// docs/operations/capacity.md. The verdict is undecided while a node may still be reclaiming space.
func Footprints(events []history.Event) history.CheckerReport {
	f := &findings{checker: "footprints"}
	byNode := map[string][]history.Event{}
	for _, e := range events {
		if e.Type == history.Measured {
			byNode[e.Node] = append(byNode[e.Node], e)
		}
	}
	f.needAtLeast("measured nodes", len(byNode), 1)
	var figures []string
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		samples := byNode[node]
		for _, u := range usesOf(samples[len(samples)-1].Footprint) {
			text := fmt.Sprintf("%s %s %.1f of %.1f MiB", node, u.resource, float64(u.bytes)/(1<<20), float64(u.limit)/(1<<20))
			switch figures = append(figures, text); {
			case u.bytes <= u.limit:
			case hadTimeToReclaim(samples):
				f.add(AboveFormula, node+" "+u.resource, nil, "%s, %v after the last action", text, runTime(span(samples)))
			default:
				f.undecided("%s may still be reclaiming its %s", node, u.resource)
			}
		}
	}
	return f.verdict("use and limit at the end: %s", strings.Join(figures, ", "))
}

// use is how much of a resource a node uses, and how much the formula allows.
type use struct {
	resource     string
	bytes, limit int64
}

func usesOf(p *history.Footprint) []use {
	archive := p.Records*160 + p.Results
	return []use{
		{history.Memory, p.Memory, 400e6 + p.Resident*3/2 + p.Records*32/10},
		{history.DataDisk, p.Disk, 1500e6 + 3*p.Resident + archive*5/4},
		{history.ArchiveDisk, p.Archive, archiveSlack + archive*5/4},
	}
}

func hadTimeToReclaim(samples []history.Event) bool {
	snapshots := 0
	for i := 1; i < len(samples); i++ {
		snapshots += boolToInt(samples[i].Footprint.Snapshot != samples[i-1].Footprint.Snapshot)
	}
	return snapshots >= reclaimSnapshots && span(samples) >= reclaimTime
}

func span(samples []history.Event) int64 { return samples[len(samples)-1].At - samples[0].At }
