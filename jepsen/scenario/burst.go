//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	burstWorkers, burstMessages = 3, 2000
	// burstBandwidth limits replication, so that the wait for a grant hardly depends on the machine.
	burstBandwidth = 60_000
	// lateGrant is half of the shortest default lease. A renewal of the same lease would then be too late.
	lateGrant = 2500 * time.Millisecond
	// burstPatience is several times what the burst needs.
	burstPatience = 2 * time.Minute
)

func slowCluster() *Scenario {
	return &Scenario{
		Name: "slow-cluster",
		About: "three workers get the same burst of messages, and writes queue for seconds; " +
			"the default handler completes each message once",
		Backend: cluster.Loopback, NoBackground: true,
		Flags:     raftTimeoutFlags(2 * time.Second), // slow replication must not cause elections
		Workloads: countersOnly, Workers: 1, Rate: 10,
		Steps:  handleBurst,
		Expect: check.Expect{Faults: []string{"bandwidth"}},
	}
}

func handleBurst(ctx context.Context, r *Run) error {
	burst := workload.Burst{Messages: burstMessages}
	for range burstWorkers {
		worker, err := r.Open(ctx, client.WithEagerRegistration())
		if err != nil {
			return err
		}
		defer func() { _ = worker.Close(ctx) }() // Its registration would also expire.
		burst.Workers = append(burst.Workers, worker)
	}
	slowLinks := fault.Bandwidth(burstBandwidth)
	var burstErr error
	slowLinks.Prolong = func(ctx context.Context) { burstErr = checkBurst(ctx, burst) }
	err := slowLinks.For(ctx, r.Env, 0)
	return errors.Join(err, burstErr)
}

func checkBurst(ctx context.Context, burst workload.Burst) error {
	result, err := burst.Run(ctx, burstPatience)
	switch {
	case err != nil:
		return err
	case result.Failures > 0 || result.Applied != burst.Messages:
		return &fault.Misbehaviour{Text: fmt.Sprintf("a burst of %d messages ended with %+v", burst.Messages, result)}
	case result.LongestGrant < lateGrant:
		return fmt.Errorf("the cluster was not slow: every grant arrived within %v", result.LongestGrant)
	}
	return nil
}
