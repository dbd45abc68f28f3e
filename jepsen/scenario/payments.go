//go:build linux

package scenario

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/payment"
	"github.com/kvonce/kvonce/jepsen/workload"
)

func payments() *Scenario {
	return &Scenario{
		Name: "payments",
		About: "consumers, the leader or both are killed at every step of a payment, and the message is redelivered; " +
			"each customer is charged once",
		Flags:     []string{"--setting=max_clock_skew_ms=1000"},
		Workloads: func(*Run) []workload.Workload { return []workload.Workload{workload.Counters()} }, Workers: 1, Rate: 20,
		Steps: strikePayments,
		Expect: check.Expect{Applied: atLeast(30, history.Begin, history.Complete, history.Process), LeaderChanges: 2,
			Kills: 2, Archived: 1, Notes: payment.Strikes(), FaultWindows: true},
		Gap: 8 * time.Second,
	}
}

// strikePayments runs rounds of payments, and kills a different set of victims in each round.
func strikePayments(ctx context.Context, r *Run) error {
	c, err := r.Open(ctx)
	if err != nil {
		return err
	}
	// All of the client's calls have returned, so an error from Close is irrelevant.
	defer func() { _ = c.Close(context.WithoutCancel(ctx)) }()
	queue := payment.NewQueue(r.Recorder, c, r.Cluster.Endpoints())
	rounds := max(len(payment.AllVictims), (r.Payments+payment.Round-1)/payment.Round)
	for i := 0; i < rounds && err == nil; i++ {
		victims := payment.AllVictims[i%len(payment.AllVictims)]
		err = queue.Strike(ctx, victims, func(release func()) error {
			if victims == payment.Consumers {
				return nil
			}
			return killLeaderAfter(release).For(ctx, r.Env, 300*time.Millisecond)
		})
	}
	return errors.Join(err, queue.Close(ctx))
}

// killLeaderAfter returns a fault that calls the given function and then immediately kills the
// leader.
func killLeaderAfter(call func()) fault.Fault {
	f := fault.Kill(fault.Leader)
	kill := f.Inject
	f.Inject = func(ctx context.Context, e *fault.Env, nodes []*cluster.Node) error {
		call()
		return kill(ctx, e, nodes)
	}
	return f
}
