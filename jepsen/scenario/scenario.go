//go:build linux

// Package scenario runs workloads and faults against a cluster, and checks the resulting history.
package scenario

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// Scenario describes a repeatable test run.
type Scenario struct {
	Name string
	// About describes in one sentence what the scenario tests.
	About string
	// Nodes is the number of nodes; 0 means 3.
	Nodes int
	// Joining is how many of the last nodes are not initial members. Steps must start them.
	Joining int
	// Backend is the kind of network; Auto when empty.
	Backend cluster.Backend
	// Disks mounts a fault-injecting file system under each data directory.
	Disks bool
	// Flags are passed to every node.
	Flags []string
	// MemoryMiB caps the memory of each node; 0 for no cap.
	MemoryMiB int
	// ArchiveRecords overrides the nodes' tiny archiving thresholds; see cluster.Config.
	ArchiveRecords []int
	// Steady requires that memory and disk use are flat after a warm-up.
	Steady bool
	// Unpinned lets all workers use all nodes, for runs in which any node may leave.
	Unpinned bool
	// Race requires a binary built with the race detector.
	Race bool
	// Released starts the nodes with a released version.
	Released bool
	// From selects that version among released.Versions; the oldest when empty.
	From string
	// Workloads returns the workloads that generate the traffic. The three counts add raw-protocol
	// clients: Copiers send every request to all nodes at once, Idlers retry a request around the
	// time that they expire, and Askers send requests only when Steps tells them to.
	Workloads               func(*Run) []workload.Workload
	Copiers, Idlers, Askers int
	// NoBackground omits the watch and lock workloads, which otherwise run next to Workloads.
	NoBackground bool
	// PaddingBytes makes some of the watched values large.
	PaddingBytes int
	// Workers and Rate apply to each workload. They default to 4 workers and 100 operations per
	// second.
	Workers, Rate int
	// Steps injects the faults while the traffic runs. All faults are healed afterwards, even if it
	// fails.
	Steps func(context.Context, *Run) error
	// Expect is the minimum activity that a run must show for its result to be meaningful.
	Expect check.Expect
	// Gap is the longest allowed time without an acknowledged write while the traffic runs; 0 means
	// no limit.
	Gap time.Duration
	// NoErrors requires that no write fails or has an unknown outcome when callers wait for up to
	// Gap, which must be set.
	NoErrors bool
	// Heartbeat, if not zero, sets the nodes' heartbeat and election timeouts. The run then checks
	// that a leader whose process has exited is replaced without waiting for that timeout, and that
	// no other elections occur.
	Heartbeat time.Duration
}

// Run is a running scenario. It is passed to Scenario.Steps.
type Run struct {
	*fault.Env
	Scenario *Scenario
	Seed     uint64
	// Payments is copied from Options.
	Payments int
	// Today is the path of the current kvnode. Old is the path of the released one, if the scenario
	// needs it.
	Today, Old string
	// Askers are the clients through which Steps sends requests.
	Askers     []*workload.Copier
	background *background
	open       func(context.Context, int, ...client.Option) (*client.Client, error)
}

// Open opens a client that goes through the proxies.
func (r *Run) Open(ctx context.Context, options ...client.Option) (*client.Client, error) {
	return r.open(ctx, -1, options...)
}

// During returns steps that run the faults in order, each for the given duration and followed by a
// pause without faults.
func During(duration, pause time.Duration, faults ...fault.Fault) func(context.Context, *Run) error {
	return func(ctx context.Context, r *Run) error {
		for _, f := range faults {
			if err := f.For(ctx, r.Env, duration); err != nil {
				return err
			}
			workload.Sleep(ctx, pause)
		}
		return nil
	}
}

// repeat returns a list of n copies of f.
func repeat(n int, f fault.Fault) (list []fault.Fault) {
	for range n {
		list = append(list, f)
	}
	return list
}
