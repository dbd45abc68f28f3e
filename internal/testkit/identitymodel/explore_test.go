package identitymodel

import (
	"fmt"
	"slices"
	"strings"
)

type step struct {
	action string
	node   int
}

// explore visits every reachable state, breadth first. It returns the number of states and the
// shortest trace that leads to a violation. The trace is empty if there is no violation.
func explore[S comparable](start S, next func(S, func(step, S)), violation func(S) string) (int, string) {
	type edge struct {
		from S
		step step
	}
	seen := map[S]edge{start: {}}
	for queue := []S{start}; len(queue) > 0; queue = queue[1:] {
		s := queue[0]
		if problem := violation(s); problem != "" {
			trace := []string{problem}
			for ; s != start; s = seen[s].from {
				trace = append(trace, fmt.Sprintf("%s n%d", seen[s].step.action, seen[s].step.node+1))
			}
			slices.Reverse(trace)
			return len(seen), strings.Join(trace, ", ")
		}
		next(s, func(by step, to S) {
			if _, ok := seen[to]; !ok {
				seen[to] = edge{s, by}
				queue = append(queue, to)
			}
		})
	}
	return len(seen), ""
}
