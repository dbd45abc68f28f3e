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
	"github.com/kvonce/kvonce/jepsen/proxy"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// mixed returns the workloads that most scenarios use.
func mixed(*Run) []workload.Workload {
	return []workload.Workload{workload.Appends(), workload.Counters(), workload.Registers()}
}

// allWorkloads returns the workloads of the mixed function plus the other general-purpose
// workloads.
func allWorkloads(r *Run) []workload.Workload {
	return append(mixed(r), workload.OrderedAppends(), workload.UnregisteredAppends(), workload.Sets(),
		workload.Transfers(), workload.Churn(r.Open), workload.Redeliveries{}.Workload())
}

func atLeast(n int, kinds ...history.Kind) map[history.Kind]int {
	all := map[history.Kind]int{}
	for _, k := range kinds {
		all[k] = n
	}
	return all
}

var common = atLeast(30, history.Append, history.List, history.Increment, history.Count)

// All returns the scenarios of the short test suite, in order.
func All() []*Scenario {
	return []*Scenario{
		backups(),
		droppedResponses(), killLeader(), pauseLeader(), partitions(), majorities(), silentCut(), delays(),
		snapshotInstall(), lateSnapshot(), slowLink(), olderCopy(), restartAll(), crashPoints(), clocks(), diskFaults(),
		damagedFiles(), scarcity(), membership(), rollingReplacement(), newAddresses(), powerCut(), abuse(), payments(),
		upgrade(), stranger(), changeInDoubt(), succession(), recovery(),
		archiveDisks(), archiveGenerations(), archiveCopy(), archiveDamage(), archiveTransfer(),
		watchResets(), pausedHolders(),
		batchLimits(), slowCluster(), oneAddress(), fleetFailover(),
	}
}

// Named returns the scenario with the given name, or nil if there is none.
func Named(name string) *Scenario {
	for _, s := range append(All(), Swarm(time.Minute, 3, cluster.Auto), Retention(30*time.Minute, 3), Accidents(time.Minute, 3)) {
		if s.Name == name {
			return s
		}
	}
	return nil
}

func droppedResponses() *Scenario {
	return &Scenario{
		Name: "dropped-answers",
		About: "30% of responses are dropped, then all arrive too late, while duplicates reach every node at once; " +
			"each request has one effect and one response",
		Workloads: mixed, Copiers: 2, Batches: true,
		Steps: During(4500*time.Millisecond, 500*time.Millisecond,
			fault.DropAnswers(0.3),
			fault.SlowClients(300*time.Millisecond, 20*time.Millisecond)),
		Expect: check.Expect{Applied: common, Replayed: 50, FaultWindows: true},
	}
}

func killLeader() *Scenario {
	return &Scenario{
		Name:      "kill-leader",
		About:     "the leader is killed repeatedly; no acknowledged write is lost or applied twice",
		Workloads: allWorkloads, Workers: 3, Rate: 60, Copiers: 1, Batches: true, Summary: true,
		Steps:  During(time.Second, time.Second, repeat(4, fault.Kill(fault.Leader))...),
		Expect: check.Expect{Applied: atLeast(30, history.Append, history.List, history.Increment, history.Put, history.Balances, history.Transfer), LeaderChanges: 3, Replayed: 10, Kills: 4, FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

func pauseLeader() *Scenario {
	return &Scenario{
		Name:      "pause-leader",
		About:     "the leader is paused with reads and writes queued; it serves no stale data when it resumes",
		Workloads: mixed, Workers: 6, Rate: 200,
		Steps:  During(900*time.Millisecond, 500*time.Millisecond, repeat(7, fault.Pause(fault.Leader))...),
		Expect: check.Expect{Applied: common, LeaderChanges: 3, FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

func partitions() *Scenario {
	return &Scenario{
		Name:      "partitions",
		About:     "two-way and one-way partitions isolate the leader; then a node is isolated from its clients only",
		Workloads: mixed, Copiers: 1,
		Steps: During(1800*time.Millisecond, 800*time.Millisecond,
			fault.Isolate(fault.Leader),
			fault.Deaf(fault.Leader),
			fault.Mute(fault.Leader),
			fault.CutClients(fault.Leader)),
		Expect: check.Expect{Applied: common, LeaderChanges: 2, FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

func majorities() *Scenario {
	return &Scenario{
		Name: "majorities",
		About: "five nodes: the leader in a minority, then a ring of majorities, then packet loss and limited " +
			"bandwidth",
		Nodes: 5, Backend: cluster.Netns,
		Workloads: mixed, Rate: 60,
		Steps: During(2500*time.Millisecond, 800*time.Millisecond,
			fault.Halves(), fault.Ring(),
			fault.ResetLinks(fault.Leader),
			fault.Loss(0.2),
			fault.Bandwidth(125_000)),
		Expect: check.Expect{Applied: common, LeaderChanges: 1, FaultWindows: true},
		Gap:    10 * time.Second,
	}
}

func delays() *Scenario {
	return &Scenario{
		Name:    "delays",
		About:   "50 ms of latency between nodes; results stay correct",
		Backend: cluster.Loopback, Workloads: mixed,
		Steps:  During(4*time.Second, 500*time.Millisecond, fault.Delay(50*time.Millisecond, 10*time.Millisecond)),
		Expect: check.Expect{Applied: common, FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

func snapshotInstall() *Scenario {
	return &Scenario{
		Name: "snapshot-install",
		About: "an isolated leader with uncommitted entries returns after log compaction; it catches up with one " +
			"snapshot",
		Flags: []string{"--snapshot-entries=64", "--trailing-entries=0"},
		// If keys are deleted while a node is isolated, the node must no longer have them after it
		// installs the snapshot.
		Workloads: func(r *Run) []workload.Workload { return append(mixed(r), workload.Passing()) }, Copiers: 1, Rate: 200,
		Steps: During(2*time.Second, 1500*time.Millisecond,
			fault.BlackHole(fault.Leader),
			fault.BlackHole(fault.Follower)),
		Expect: check.Expect{Applied: common, Restores: 1, LeaderChanges: 1, FaultWindows: true},
	}
}

func lateSnapshot() *Scenario {
	return &Scenario{
		Name:    "late-snapshot",
		About:   "a delayed snapshot reaches a follower after a newer one; the follower does not roll back",
		Backend: cluster.Loopback, Flags: []string{"--snapshot-entries=64", "--trailing-entries=0"},
		Workloads: mixed, Workers: 6, Rate: 150,
		Steps:  During(time.Second, 1500*time.Millisecond, fault.LateSnapshot()),
		Expect: check.Expect{Applied: common, Restores: 1, FaultWindows: true},
	}
}

func slowLink() *Scenario {
	return &Scenario{
		Name:  "slow-link",
		About: "a follower that missed many large values catches up over a slow link",
		// Without this flag, the follower would catch up from a snapshot.
		Flags:     []string{"--snapshot-entries=100000"},
		Workloads: mixed, Rate: 40,
		Steps:  During(time.Second, 500*time.Millisecond, fault.SlowLink(slowLinkBandwidth)),
		Expect: check.Expect{Applied: common, FaultWindows: true},
	}
}

func olderCopy() *Scenario {
	return &Scenario{
		Name: "older-copy",
		About: "a follower, then a leader, restarts with an outdated data directory; each rejoins only with its " +
			"current data",
		Workloads: mixed,
		Steps: During(200*time.Millisecond, 500*time.Millisecond,
			fault.OlderCopy(fault.Follower),
			fault.OlderCopy(fault.Leader)),
		Expect: check.Expect{Applied: common, LeaderChanges: 1, Kills: 6, FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

// slowLinkBandwidth is the speed, in bytes per second, of a link that is slow but can still carry
// the load.
const slowLinkBandwidth = 4 << 20

func restartAll() *Scenario {
	return &Scenario{
		Name:      "restart-all",
		About:     "all nodes are killed after log compaction; retries still get their original responses",
		Workloads: func(r *Run) []workload.Workload { return append(mixed(r), workload.Sets()) }, Copiers: 2,
		Steps: During(300*time.Millisecond, 1500*time.Millisecond,
			fault.Snapshots(fault.Everyone),
			withLostResponses(fault.Kill(fault.Everyone)),
			fault.Snapshots(fault.Everyone),
			withLostResponses(fault.Kill(fault.Everyone))),
		Expect: check.Expect{Applied: common, Restores: 3, Replayed: 10, FaultWindows: true},
	}
}

// withLostResponses drops all responses for a moment before f is injected, so that clients have
// requests to retry.
func withLostResponses(f fault.Fault) fault.Fault { return withDroppedTraffic(proxy.ToClient, f) }

// withLostRequests drops all requests for a moment before f is injected, so that no log entries are
// appended after the snapshots that f takes.
func withLostRequests(f fault.Fault) fault.Fault { return withDroppedTraffic(proxy.ToTarget, f) }

func withDroppedTraffic(direction proxy.Direction, f fault.Fault) fault.Fault {
	inject := f.Inject
	f.Inject = func(ctx context.Context, e *fault.Env, nodes []*cluster.Node) error {
		for _, n := range e.Cluster.Nodes() {
			if err := n.ClientProxy().Set(direction, proxy.Flow{Cut: true}); err != nil {
				return err
			}
		}
		workload.Sleep(ctx, 300*time.Millisecond)
		err := inject(ctx, e, nodes)
		for _, n := range e.Cluster.Nodes() {
			n.ClientProxy().Heal()
		}
		return err
	}
	return f
}

func crashPoints() *Scenario {
	var faults []fault.Fault
	for _, point := range fault.Points() {
		faults = append(faults, fault.Crash(point))
	}
	return &Scenario{
		Name:      "crash-points",
		About:     "a node crashes at each fault point around the log, state machine, responses, snapshots and elections",
		Flags:     []string{"--trailing-entries=0"},
		Workloads: mixed, Copiers: 1,
		Steps:  During(100*time.Millisecond, 300*time.Millisecond, faults...),
		Expect: check.Expect{Applied: common, LeaderChanges: 3, Restores: 1, Kills: len(faults), FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

func clocks() *Scenario {
	return &Scenario{
		Name: "clocks",
		About: "clocks are 1 h ahead or behind, then drift, while leadership moves; clients with a 5 s TTL expire from " +
			"a small registry with retries in flight",
		Flags:     []string{"--setting=max_clients=60"},
		Workloads: func(r *Run) []workload.Workload { return append(mixed(r), workload.Churn(r.Open)) }, Idlers: 8,
		Steps: During(800*time.Millisecond, 200*time.Millisecond,
			withLeaderTransfers(fault.Clock(fault.Everyone, time.Hour, -time.Hour, 0), 5),
			withLeaderTransfers(fault.Drift(fault.Everyone, 10*time.Millisecond, -10*time.Millisecond, 500*time.Millisecond), 2)),
		Expect: check.Expect{Applied: common, LeaderChanges: 3, FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

// withLeaderTransfers transfers leadership the given number of times before f is healed, so that
// each node with a skewed clock serves as leader.
func withLeaderTransfers(f fault.Fault, times int) fault.Fault {
	heal := f.Heal
	f.Heal = func(ctx context.Context, e *fault.Env, nodes []*cluster.Node) error {
		for range times {
			leader, err := fault.Leader(ctx, e)
			if err != nil {
				return errors.Join(err, heal(ctx, e, nodes))
			}
			// The error can be ignored, because the scenario checks the number of leader changes.
			_ = leader[0].TransferLeader(ctx, "")
			workload.Sleep(ctx, 800*time.Millisecond)
		}
		return heal(ctx, e, nodes)
	}
	return f
}

func diskFaults() *Scenario {
	return &Scenario{
		Name: "disk-faults",
		About: "the leader's disk fills up, fails an fsync, stalls and hangs; the node exits and restarts without data " +
			"loss",
		Disks: true, Workloads: mixed,
		Steps: During(700*time.Millisecond, 800*time.Millisecond,
			fault.FullDisk(fault.Leader),
			fault.BadSync(fault.Leader),
			fault.SlowDisk(fault.Leader),
			fault.HungDisk(),
			fault.BadSync(fault.Follower)),
		Expect: check.Expect{Applied: common, LeaderChanges: 3, Kills: 4, FaultWindows: true},
		Gap:    10 * time.Second,
	}
}

func damagedFiles() *Scenario {
	return &Scenario{
		Name:         "damaged-files",
		About:        "bit flips and truncation in a stopped node's files; it either fails to start or has the correct state",
		Flags:        []string{"--trailing-entries=0"},
		Workloads:    mixed,
		NoBackground: true, // expiring keys would add entries after the last snapshots
		Steps: During(200*time.Millisecond, 300*time.Millisecond,
			append(append(repeat(3, fault.FlipBits(fault.Anyone)), repeat(2, fault.TruncateTail(fault.Anyone))...),
				withLostRequests(fault.FlipDescriptions(fault.Everyone)))...),
		Expect: check.Expect{Applied: common, Kills: 8, FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

func scarcity() *Scenario {
	return &Scenario{
		Name: "scarcity",
		About: "the leader gets 10% of a CPU, runs out of file descriptors, then serves slow readers; other clients " +
			"make progress",
		Workloads: mixed,
		Steps: During(2200*time.Millisecond, 500*time.Millisecond,
			fault.LowCPU(fault.Leader, 0.1),
			fault.FewFiles(fault.Leader),
			fault.SlowReaders(2000)),
		Expect: check.Expect{Applied: common, FaultWindows: true},
		Gap:    8 * time.Second,
	}
}

func powerCut() *Scenario {
	return &Scenario{
		Name:      "power-cut",
		About:     "all nodes lose power twice; unsynced writes are dropped or torn",
		Disks:     true,
		Workloads: mixed, Copiers: 1,
		Steps:  During(300*time.Millisecond, 2*time.Second, repeat(2, withLostResponses(fault.PowerCut(fault.Everyone)))...),
		Expect: check.Expect{Applied: common, Replayed: 10, Kills: 6, FaultWindows: true},
	}
}
