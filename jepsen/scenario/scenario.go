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
	// Joining is the number of nodes, counted from the end, that are not initial members. The Steps
	// function must start them.
	Joining int
	// Backend is the kind of network. The default is Auto.
	Backend cluster.Backend
	// Disks mounts a fault-injecting file system under each data directory.
	Disks bool
	// Backup makes the nodes ship a continuous backup to a bucket. It needs the Loopback backend.
	Backup bool
	// Flags are passed to every node.
	Flags []string
	// MemoryMiB caps the memory of each node; 0 for no cap.
	MemoryMiB int
	// ArchiveRecords overrides the nodes' tiny archiving thresholds; see cluster.Config.
	ArchiveRecords []int
	// Steady requires that memory and disk use are flat after a warm-up.
	Steady bool
	// Summary makes the jepsen command report what a passing run has shown. It suits only scenarios
	// that may lose no acknowledged write, unlike those that restore an earlier point.
	Summary bool
	// Accidents makes the nodes log to pipes, and adds the checkers of an accidents round.
	Accidents bool
	// Unpinned lets every worker use all nodes. Set it for runs in which any node may leave the
	// cluster.
	Unpinned bool
	// Balanced gives nodes and clients certificates, and lets the clients reach the nodes only through
	// one address.
	Balanced bool
	// Race requires a binary built with the race detector.
	Race bool
	// Release is the commit of the release with which the nodes start. If it is empty, they start
	// with the current version.
	Release string
	// Workloads returns the workloads that generate the traffic. The next three fields are the
	// numbers of additional raw-protocol clients:
	//
	//   - Copiers send every request to all nodes at once.
	//   - Idlers retry a request at about the time that their registration expires.
	//   - Askers send requests only on demand from the Steps function.
	Workloads               func(*Run) []workload.Workload
	Copiers, Idlers, Askers int
	// NoBackground omits the watch and lock workloads, which otherwise run alongside the scenario's
	// own workloads.
	NoBackground bool
	// Batches adds the batch workload to the watch and lock workloads.
	Batches bool
	// PaddingBytes makes some of the watched values large.
	PaddingBytes int
	// Workers and Rate apply to each workload. They default to 4 workers and 100 operations per
	// second.
	Workers, Rate int
	// Steps injects the faults while the traffic runs. All faults are healed afterwards, even if
	// the function returns an error.
	Steps func(context.Context, *Run) error
	// Expect is the minimum activity that a run must show for its result to be meaningful.
	Expect check.Expect
	// Gap is the longest allowed time without an acknowledged write while the traffic runs; 0 means
	// no limit.
	Gap time.Duration
	// NoErrors requires that no write fails or has an unknown outcome, given that callers wait for
	// as long as the Gap field allows. Gap must be set.
	NoErrors bool
	// Heartbeat, if not zero, sets the nodes' heartbeat and election timeouts. The run then checks
	// that the cluster replaces an exited leader without waiting for these timeouts, and that no
	// other elections occur.
	Heartbeat time.Duration
}

// Run is a running scenario. It is passed to Scenario.Steps.
type Run struct {
	*fault.Env
	Scenario *Scenario
	Seed     uint64
	// Payments is copied from Options.
	Payments int
	// Today is the path of the current kvnode binary. Old is that of the scenario's
	// release, if it has one.
	Today, Old string
	// Askers are the clients through which Scenario.Steps sends requests.
	Askers     []*workload.Copier
	backup     *backupSetup // nil unless Scenario.Backup is set
	balancer   *balancer    // nil unless Scenario.Balanced is set
	background *background
	open       func(context.Context, int, ...client.Option) (*client.Client, error)
}

// Open opens a client that goes through the proxies.
func (r *Run) Open(ctx context.Context, options ...client.Option) (*client.Client, error) {
	return r.open(ctx, -1, options...)
}

// During returns a Steps function that runs the faults in order. Each fault lasts for the given
// duration and is followed by a pause without faults.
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
