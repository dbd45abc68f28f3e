package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Replicas checks that nodes at the same log index have the same state digest. The verdict is
// undecided if no two nodes were sampled at the same index.
func Replicas(events []history.Event) history.CheckerReport {
	f := &findings{checker: "replicas"}
	type position struct {
		// A restored cluster reuses the log indexes that follow its backup, so indexes are compared
		// per cluster.
		cluster string
		index   uint64
	}
	first := map[position]history.Event{}
	samples, compared := 0, 0
	for _, e := range events {
		if e.Type != history.Digest || e.Digest == "" {
			continue
		}
		samples++
		other, known := first[position{e.Cluster, e.Index}]
		if !known {
			first[position{e.Cluster, e.Index}] = e
			continue
		}
		if other.Node != e.Node {
			compared++
		}
		if other.Digest != e.Digest {
			f.add(DivergedState, "", nil, "at index %d %s has %s, %s has %s", e.Index, other.Node, other.Digest, e.Node, e.Digest)
		}
	}
	if compared == 0 {
		f.undecided("no two nodes were sampled at the same index")
	}
	return f.verdict("%d digests, %d pairs compared", samples, compared)
}

// maxRestores is the number of snapshot restores within a minute at which a node is considered to
// be in a restore loop.
const maxRestores = 20

// Restores checks that no node restores 20 snapshots or more within a minute.
func Restores(events []history.Event) history.CheckerReport {
	f := &findings{checker: "restores"}
	times := map[string][]int64{}
	var nodes []string
	total := 0
	for _, e := range events {
		if e.Type != history.Restored {
			continue
		}
		if times[e.Node] == nil {
			nodes = append(nodes, e.Node)
		}
		times[e.Node] = append(times[e.Node], e.At)
		total++
	}
	for _, node := range nodes {
		at := times[node]
		slices.SortFunc(at, cmp.Compare[int64])
		for i := maxRestores - 1; i < len(at); i++ {
			if from := at[i-maxRestores+1]; at[i]-from < int64(time.Minute) {
				f.add(RestoreLoop, "", nil, "%s restored %d snapshots between %v and %v", node, maxRestores, runTime(from), runTime(at[i]))
				break
			}
		}
	}
	return f.verdict("%d restores", total)
}
