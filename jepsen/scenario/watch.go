//go:build linux

package scenario

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// pollInterval is short because a node that reports ready too early catches up soon afterwards.
// Slower polling would miss that bug.
const pollInterval = 50 * time.Millisecond

// watchReadiness records a node's applied index when the node first reports ready after each start.
// It ignores nodes of unrelated clusters.
func (m *harness) watchReadiness(ctx context.Context, n *cluster.Node) {
	var polled, since int64
	starts, pending := n.State().Starts, false
	for ; ctx.Err() == nil; workload.Sleep(ctx, pollInterval) {
		now := m.recorder.Now()
		if current := n.State().Starts; current != starts {
			starts, since, pending = current, polled, !n.Standalone()
		}
		polled = now
		if !pending || !n.Running() {
			continue
		}
		brief, cancel := context.WithTimeout(ctx, time.Second)
		s, err := n.Status(brief)
		cancel()
		if err == nil && s.GetReady() && n.State().Starts == starts {
			m.recorder.Event(history.Event{Type: history.Ready, Node: n.ID(), Index: s.GetAppliedIndex(), Since: since})
			pending = false
		}
	}
}

// watchArchive records the time at which a node's archive first contains records. Reading the
// metrics is expensive, so it does that only if a checker needs the result.
func (m *harness) watchArchive(ctx context.Context, n *cluster.Node) {
	for ; ctx.Err() == nil; workload.Sleep(ctx, time.Second) {
		needed := m.scenario.Expect.Archived > 0 || m.recorder.Has(history.Deliver)
		if needed && n.Running() && n.HasArchived(ctx) {
			m.recorder.Event(history.Event{Type: history.Archived, Node: n.ID()})
			return
		}
	}
}

// watchUsage samples the memory and disk use of the running nodes, if the scenario checks resource
// use.
func (m *harness) watchUsage(ctx context.Context) {
	for ; m.scenario.Steady && ctx.Err() == nil; workload.Sleep(ctx, time.Second) {
		for _, n := range m.cluster.Nodes() {
			for resource, bytes := range map[string]int64{
				history.Memory: n.MemoryBytes(), history.DataDisk: n.DataBytes(), history.ArchiveDisk: n.ArchiveBytes(),
			} {
				if bytes > 0 {
					m.recorder.Event(history.Event{Type: history.Usage, Node: n.ID(), Text: resource, Bytes: bytes})
				}
			}
		}
	}
}

// watchMemory returns an error as soon as a node exceeds the memory cap, at which point a container
// runtime would have killed the node. Polling needs no privileges, whereas setting up a cgroup
// would.
func (m *harness) watchMemory(ctx context.Context) error {
	for limit := m.scenario.MemoryMiB; limit > 0 && ctx.Err() == nil; workload.Sleep(ctx, surveyInterval) {
		for _, n := range m.cluster.Nodes() {
			if peak := n.PeakMemoryMiB(); peak > limit {
				return fmt.Errorf("%s used %d MiB of memory, more than its cap of %d MiB", n.ID(), peak, limit)
			}
		}
	}
	return nil
}

// memoryLimit returns the environment variables that pass the memory cap to the nodes. It reserves
// 20% of the cap for memory that the Go runtime does not manage, such as mapped files.
func (s *Scenario) memoryLimit() []string {
	if s.MemoryMiB == 0 {
		return nil
	}
	return []string{fmt.Sprintf("GOMEMLIMIT=%dMiB", s.MemoryMiB*8/10)}
}
