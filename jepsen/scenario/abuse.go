//go:build linux

package scenario

import (
	"context"
	"crypto/rand"
	"net"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

func abuse() *Scenario {
	return &Scenario{
		Name:      "abuse",
		About:     "random bytes and idle connections on every port during a rolling restart; the cluster stays available",
		Race:      true,
		Workloads: mixed,
		Steps: func(ctx context.Context, r *Run) error {
			noiseCtx, stopNoise := context.WithCancel(ctx)
			defer stopNoise()
			done := make(chan struct{})
			go func() { defer close(done); openJunkConnections(noiseCtx, r.Cluster) }()
			err := fault.Restart(fault.Everyone).For(ctx, r.Env, time.Second)
			stopNoise()
			<-done
			return err
		},
		Expect: check.Expect{Applied: common},
		Gap:    5 * time.Second,
	}
}

// openJunkConnections opens connections to every port until ctx is done. Some connections stay
// idle, and the others send random bytes.
func openJunkConnections(ctx context.Context, c *cluster.Cluster) {
	var open []net.Conn
	defer func() {
		for _, conn := range open {
			_ = conn.Close() // junk connection; errors are irrelevant
		}
	}()
	noise := make([]byte, 4096)
	for i := 0; ctx.Err() == nil; i++ {
		for _, n := range c.Nodes() {
			for _, address := range []string{n.ClientAddress(), n.RaftAddress(), n.HTTPAddress()} {
				conn, err := net.DialTimeout("tcp", address, 100*time.Millisecond)
				if err != nil {
					continue // the node is being restarted
				}
				if i%2 == 0 {
					_, _ = rand.Read(noise) // never fails
					_, _ = conn.Write(noise)
				}
				open = append(open, conn)
			}
		}
		workload.Sleep(ctx, 20*time.Millisecond)
	}
}
