//go:build linux

package scenario

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

func stranger() *Scenario {
	return &Scenario{
		Name: "stranger",
		About: "for a while, clients can reach only a node of another cluster; all acknowledged writes are in their " +
			"own cluster",
		Nodes: 4, Joining: 1, Workloads: mixed,
		// The background workloads' short-lived clients would legitimately connect to the other
		// cluster.
		NoBackground: true,
		Steps: func(ctx context.Context, r *Run) error {
			for range 2 {
				if err := fault.Stranger(r.Cluster.Node("n4")).For(ctx, r.Env, 3*time.Second); err != nil {
					return err
				}
				workload.Sleep(ctx, time.Second)
			}
			return nil
		},
		Expect: check.Expect{Applied: common, Kills: 6, FaultWindows: true},
	}
}
