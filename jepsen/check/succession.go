package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// minSuccessions is how many leaders must have exited for the measured failover times to be
// meaningful.
const minSuccessions = 4

// Succession checks the leader changes of a run in which the leader should change only when its
// process exits. No leader may be replaced while its process is running, and the median time to
// elect a new leader must be at most half the heartbeat timeout.
func Succession(events []history.Event, heartbeat time.Duration) history.CheckerReport {
	f := &findings{checker: "succession"}
	var took []time.Duration
	leaders := leadersByTerm(events)
	for i := 1; i < len(leaders); i++ {
		last, next := leaders[i-1], leaders[i]
		faultAt, exited := findFatalFault(events, last, next)
		if !exited {
			f.add(Deposed, "", nil, "%s was the leader of term %d and still running when %s became the leader of term %d at %v", last.Node, last.Term, next.Node, next.Term, runTime(next.At))
			continue
		}
		took = append(took, time.Duration(next.At-faultAt).Round(time.Millisecond))
	}
	slices.Sort(took)
	if len(took) < minSuccessions {
		f.undecided("%d leaders exited, expected at least %d", len(took), minSuccessions)
	} else if median := took[len(took)/2]; median > heartbeat/2 {
		f.add(SlowFailover, "", nil, "the median failover took %v, more than half of the heartbeat timeout (%v)", median, heartbeat)
	}
	return f.verdict("%d terms; failover times after a leader exited: %v", len(leaders), took)
}

// leadersByTerm returns the first Leader event of each term, in term order.
func leadersByTerm(events []history.Event) []history.Event {
	all := slices.DeleteFunc(slices.Clone(events), func(e history.Event) bool { return e.Type != history.Leader })
	slices.SortStableFunc(all, func(a, b history.Event) int { return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.At, b.At)) })
	return slices.CompactFunc(all, func(a, b history.Event) bool { return a.Term == b.Term })
}

// findFatalFault looks for a fault that killed the given leader before the next leader was seen. It
// returns the time of that fault, and reports whether it found one. The process exit may be
// recorded after the next leader was seen, but must precede the following fault.
func findFatalFault(events []history.Event, leader, next history.Event) (faultAt int64, ok bool) {
	until, exited := int64(forever), int64(forever)
	for _, e := range events {
		if e.Type == history.FaultInjected && e.At > next.At {
			until = min(until, e.At)
		}
		if e.Type == history.Exited && e.Node == leader.Node && e.At > leader.At {
			exited = min(exited, e.At)
		}
	}
	for _, e := range events {
		if e.Type == history.FaultInjected && e.At < exited {
			faultAt = max(faultAt, e.At)
		}
	}
	return faultAt, exited < until
}
