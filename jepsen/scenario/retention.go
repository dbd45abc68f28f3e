//go:build linux

package scenario

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// RetentionName is the name of the scenarios that the Retention function returns.
	RetentionName = "retention"
	// periods is how many retention periods a run spans.
	periods = 10
	// leastRetention is the minimum retention. It exceeds the time that the Messages workload
	// spends retrying a message.
	leastRetention = 10 * time.Second
)

// Retention returns a soak test of one cluster in which messages expire as fast as they arrive, so
// that memory and disk use must stay flat.
func Retention(d time.Duration, nodes int) *Scenario {
	retention := max(d/periods, leastRetention).Round(time.Second)
	return &Scenario{
		Name:  RetentionName,
		About: fmt.Sprintf("messages with a retention of %v and occasional kills; memory and disk use stay flat", retention),
		Nodes: nodes, Steady: true, ArchiveRecords: []int{200, 600, 50},
		Flags: []string{fmt.Sprint("--setting=inbox_retention_ms=", retention.Milliseconds())},
		Workloads: func(*Run) []workload.Workload {
			old := workload.Redeliveries{Retention: retention, LargeEvery: 4000}
			return []workload.Workload{workload.Messages(), old.Workload()}
		},
		Rate:         150,
		NoBackground: true, // The background workloads' ledgers would keep growing.
		Steps: func(ctx context.Context, r *Run) error {
			for until := time.Now().Add(d); r.ShouldContinue(until) && ctx.Err() == nil; {
				// Transfer leadership first. Otherwise the node that is never killed would remain
				// the leader.
				if err := During(2*time.Second, 0, fault.Lead(anyButFirst), fault.Kill(anyButFirst))(ctx, r); err != nil {
					return err
				}
				workload.Sleep(ctx, min(retention*2/3, time.Until(until)))
			}
			return nil
		},
		Expect: check.Expect{Applied: atLeast(1000, history.Deliver, history.Increment), Archived: nodes,
			Kills: 3, FaultWindows: true},
		Gap: 30 * time.Second,
	}
}

// anyButFirst chooses any member except the first. That node is never restarted, because restarts
// would hide a memory leak.
func anyButFirst(_ context.Context, e *fault.Env) ([]*cluster.Node, error) {
	return []*cluster.Node{pick(e.Random, e.Members()[1:]...)}, nil
}
