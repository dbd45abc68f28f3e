//go:build linux

package scenario

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// countersOnly returns only the counter workload, so that most CPU time is left for the watch and
// lock workloads.
func countersOnly(*Run) []workload.Workload { return []workload.Workload{workload.Counters()} }

func watchResets() *Scenario {
	return &Scenario{
		Name: "watch-resets",
		About: "large values overflow a small watch history while nodes install snapshots and restart; watchers get " +
			"every event or an explicit reset",
		Flags:        []string{"--watch-history-bytes=262144", "--snapshot-entries=64", "--trailing-entries=0"},
		PaddingBytes: 30_000, // Two values of this size do not fit into one watch frame.
		Workloads:    countersOnly, Workers: 1, Rate: 20,
		Steps: During(500*time.Millisecond, time.Second,
			fault.BlackHole(fault.Follower),
			fault.Kill(fault.Leader),
			fault.BlackHole(fault.Leader)),
		Expect: check.Expect{Restores: 1, WatchResets: 2, FaultWindows: true},
	}
}

// lateWrites is the number of writes under an expired lock that the pausedHolders scenario waits
// for, both before and after its fault.
const lateWrites = 2

func pausedHolders() *Scenario {
	return &Scenario{
		Name: "paused-holders",
		About: "lock holders are paused past their TTL between a read and a write, also while the leader changes; " +
			"their writes are rejected and the count is exact",
		Workloads: countersOnly, Workers: 1, Rate: 20,
		Steps: func(ctx context.Context, r *Run) error {
			r.awaitLateWrites(ctx)
			if err := fault.Pause(fault.Leader).For(ctx, r.Env, time.Second); err != nil {
				return err
			}
			r.awaitLateWrites(ctx)
			return nil
		},
		Expect: check.Expect{LateWrites: 2 * lateWrites, FaultWindows: true},
	}
}

// awaitLateWrites waits for more writes under an expired lock. If none happen, the result of the
// run is undecided.
func (r *Run) awaitLateWrites(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	locks := r.background.locks
	for wanted := locks.LateWrites() + lateWrites; ctx.Err() == nil && locks.LateWrites() < wanted; {
		workload.Sleep(ctx, pollInterval)
	}
}
