package check

import (
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Cluster time may run slightly ahead of the harness's clock: clock faults add a step or drift, and
// the timestamps of older leaders lag. The checker therefore allows a retention period to end early
// by these margins.
const (
	clockSlack        = 500 * time.Millisecond
	clockDriftPercent = 2
)

// declaration holds an operation that set a consumer's retention periods, and the latest time at
// which those periods may still have been in effect.
type declaration struct {
	*history.Operation
	until int64
}

// declarations returns the declarations of each consumer. A declaration with an unknown outcome may
// take effect at any later time.
func declarations(ops []history.Operation) map[string][]declaration {
	all := map[string][]declaration{}
	for _, op := range merged(ops, history.Declare) {
		if op.Outcome != history.Failed {
			all[op.Consumer] = append(all[op.Consumer], declaration{op, forever})
		}
	}
	for _, list := range all {
		for i := range list {
			for _, later := range list {
				if later.Start > list[i].End {
					list[i].until = min(list[i].until, later.End)
				}
			}
		}
	}
	return all
}

// mayExpire reports whether a record or result that was stored after the "from" time may have
// expired by the "to" time. The default retention is longer than any run, so expiry is possible
// only if a declaration shortened the retention.
func mayExpire(list []declaration, period func(declaration) time.Duration, from, to int64) bool {
	for _, d := range list {
		age := time.Duration(min(to, d.until) - from)
		if d.Start <= to && d.until >= from && age+age*clockDriftPercent/100+clockSlack >= period(d) {
			return true
		}
	}
	return false
}

func ofRecords(d declaration) time.Duration { return d.Retention }
func ofResults(d declaration) time.Duration { return d.ResultRetention }
