//go:build linux

package fault

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// cleanups holds the functions that undo the current injection of a fault.
type cleanups []func()

func (c *cleanups) add(undo func()) { *c = append(*c, undo) }

// run calls each function and forgets it, because a fault may be healed or injected again.
func (c *cleanups) run() {
	for _, undo := range *c {
		undo()
	}
	*c = nil
}

// LowCPU limits nodes to a fraction of a CPU, from 0 to 1.
func LowCPU(who chooser, share float64) Fault {
	var unthrottles cleanups
	return Fault{
		Name: "low-cpu", Choose: who,
		Inject: func(_ context.Context, _ *Env, nodes []*cluster.Node) error {
			for _, n := range nodes {
				unthrottle, err := n.Throttle(share)
				if err != nil {
					return err
				}
				unthrottles.add(unthrottle)
			}
			return nil
		},
		Confirm: each(func(ctx context.Context, _ *Env, n *cluster.Node) error {
			for range 20 {
				if n.Stopped() {
					return nil
				}
				workload.Sleep(ctx, 7*time.Millisecond)
			}
			return fmt.Errorf("%s was never throttled", n.ID())
		}),
		Heal: func(context.Context, *Env, []*cluster.Node) error {
			unthrottles.run()
			return nil
		},
	}
}

// spareFiles is the number of file descriptors that FewFiles leaves free. idleConnections is the
// number of connections that FewFiles then opens.
const (
	spareFiles      = 3
	idleConnections = 40
)

// FewFiles lowers a node's open file limit, and exhausts the remaining descriptors with idle
// connections.
func FewFiles(who chooser) Fault {
	var limit, oldLimit uint64
	var idle cleanups
	return Fault{
		Name: "few-files", Choose: who,
		Inject: func(ctx context.Context, _ *Env, nodes []*cluster.Node) error {
			open, err := nodes[0].Files()
			if err != nil {
				return err
			}
			limit = uint64(open + spareFiles)
			if oldLimit, err = nodes[0].LimitFiles(limit); err != nil {
				return err
			}
			for range idleConnections {
				if c, err := nodes[0].Dial(ctx, nodes[0].ClientAddress()); err == nil {
					idle.add(func() { _ = c.Close() }) // Nothing was written, so the error is irrelevant.
				}
			}
			return nil
		},
		Confirm: func(_ context.Context, _ *Env, nodes []*cluster.Node) error {
			if exit, ended := nodes[0].Exit(); ended && exit.Code == exitDisk {
				return nil // The node exited because it could not open an archive file.
			}
			if open, err := nodes[0].Files(); err != nil || uint64(open) < limit {
				return fmt.Errorf("%s has %d of %d files open: %w", nodes[0].ID(), open, limit, err)
			}
			return nil
		},
		Heal: func(ctx context.Context, e *Env, nodes []*cluster.Node) error {
			idle.run()
			if oldLimit != 0 { // 0 if the limit was not lowered, or is already restored
				if _, err := nodes[0].LimitFiles(oldLimit); err != nil && !exits(ctx, e, nodes[0], time.Second) {
					return err
				}
				oldLimit = 0
			}
			return restartIfExited(ctx, e, nodes[0])
		},
	}
}
