//go:build linux

package scenario

import (
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
)

func succession() *Scenario {
	return &Scenario{
		Name: "succession",
		About: "reset or rejected connections do not depose a live leader; a crashed leader is replaced well before " +
			"the election timeout",
		Backend: cluster.Netns, Heartbeat: 4 * time.Second,
		Workloads: mixed, Workers: 2,
		Steps: During(700*time.Millisecond, 300*time.Millisecond,
			fault.RejectFollowers(1, 0),
			fault.RejectFollowers(0, 1),
			fault.RejectFollowers(0, 2),
			fault.RejectFollowers(1, 1),
			fault.KillUnequal(),
			fault.KillBriefly(fault.Leader),
			fault.KillBriefly(fault.Leader),
			fault.Kill(fault.Leader),
			fault.Kill(fault.Leader),
			fault.Kill(fault.Leader)),
		Expect: check.Expect{Applied: common, LeaderChanges: 5, Kills: 6, FaultWindows: true},
	}
}
