//go:build linux

package scenario

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// archived returns the workloads of the archive scenarios. Those scenarios share the CPUs with
// other scenarios, so the workloads send little traffic other than inbox messages.
func archived(*Run) []workload.Workload {
	return []workload.Workload{workload.Counters(), workload.Redeliveries{LargeEvery: 150}.Workload()}
}

const archivedRate = 60

var delivered = atLeast(100, history.Deliver)

// longStallTimeout is a flag for scenarios that inject no disk stalls. It keeps nodes on a busy
// machine from exiting because of a slow disk.
const longStallTimeout = "--disk-stall-timeout=1m"

// brieflyUntilReady runs short faults and waits for the nodes. Opening an archive through FUSE can take
// longer than recoveryTimeout, which starts when the steps end.
func brieflyUntilReady(faults ...fault.Fault) func(context.Context, *Run) error {
	return func(ctx context.Context, r *Run) error {
		if err := During(100*time.Millisecond, 400*time.Millisecond, faults...)(ctx, r); err != nil {
			return err
		}
		return r.AwaitReady(ctx)
	}
}

func archiveDisks() *Scenario {
	var faults []fault.Fault
	for _, point := range fault.ArchivePoints() {
		faults = append(faults, fault.PowerCutAt(point))
	}
	faults = append(faults, fault.PowerCut(fault.Everyone),
		fault.UnreadableArchive(fault.Anyone), fault.BadArchiveSync(fault.Leader), fault.FullArchive(fault.Anyone),
		fault.PowerCut(fault.Everyone))
	return &Scenario{
		Name: "archive-disks",
		About: "power cuts while rows are written, sent or deleted, and of all nodes; the archive's reads, fsyncs and " +
			"writes fail; finished messages never look new",
		Disks: true, Flags: []string{"--trailing-entries=0", longStallTimeout},
		ArchiveRecords: []int{10, 20, 8}, // Opening many generations through FUSE would slow each restart.
		Workloads:      archived, Rate: archivedRate,
		Steps:  brieflyUntilReady(faults...),
		Expect: check.Expect{Applied: delivered, Archived: 3, Kills: len(faults), FaultWindows: true},
	}
}

// tinyGenerations are archiving thresholds at which each node seals about one generation a second.
var tinyGenerations = []int{2, 3, 2}

// archiveGenerations gives every consumer a short retention, because no generation is dropped otherwise.
func archiveGenerations() *Scenario {
	faults := []fault.Fault{fault.PowerCutAt(fault.DuringSeal), fault.PowerCutAt(fault.AfterCatalog),
		fault.FullArchive(fault.Anyone), fault.PowerCut(fault.Everyone)}
	return &Scenario{
		Name: "archive-generations",
		About: "generations are sealed and dropped, through power cuts before and after a change of " +
			"the catalog, and through a full disk",
		Disks: true, Flags: []string{"--trailing-entries=0", longStallTimeout}, ArchiveRecords: tinyGenerations,
		Workloads: func(*Run) []workload.Workload {
			return []workload.Workload{workload.Counters(), workload.Redeliveries{Retention: 8 * time.Second}.Workload()}
		},
		Rate: archivedRate,
		Steps: func(ctx context.Context, r *Run) error {
			if err := brieflyUntilReady(faults...)(ctx, r); err != nil {
				return err
			}
			return r.AwaitGenerations(ctx, fault.Sealed, fault.Dropped)
		},
		Expect: check.Expect{Applied: delivered, Kills: len(faults), FaultWindows: true},
	}
}

// archiveCopy is not part of archiveGenerations, whose messages can expire before they are sealed.
func archiveCopy() *Scenario {
	return &Scenario{
		Name:  "archive-copy",
		About: "a follower loses power while it has only some files of a sealed generation, and then completes the copy",
		Disks: true, Flags: []string{"--trailing-entries=0", longStallTimeout}, ArchiveRecords: tinyGenerations,
		Workloads: func(*Run) []workload.Workload {
			return []workload.Workload{workload.Counters(), workload.Redeliveries{}.Workload()}
		},
		Rate:   archivedRate,
		Steps:  brieflyUntilReady(fault.PowerCutDuringCopy()),
		Expect: check.Expect{Applied: delivered, Kills: 2, FaultWindows: true},
	}
}

func archiveDamage() *Scenario {
	return &Scenario{
		Name: "archive-damage",
		About: "a node's archive is corrupt, truncated, deleted or outdated; the node exits or stays correct, and is " +
			"finally replaced",
		Nodes: 4, Joining: 1, ArchiveRecords: []int{3, 5, 8, 1},
		Workloads: archived, Rate: archivedRate, Unpinned: true,
		Steps:  damageAndReplace,
		Expect: check.Expect{Applied: delivered, Archived: 4, Kills: 12, FaultWindows: true},
	}
}

func damageAndReplace(ctx context.Context, r *Run) error {
	if err := r.AwaitGenerations(ctx, fault.Sealed); err != nil {
		return err
	}
	who := anyMember
	err := During(200*time.Millisecond, 200*time.Millisecond,
		fault.DeleteSealed(who),
		fault.DeleteArchive(who, cluster.ArchiveCatalog),
		fault.DeleteArchive(who, cluster.WholeArchive),
		fault.OutdatedArchive(who, cluster.ArchiveGenerations),
		fault.OutdatedArchive(who, cluster.WholeArchive),
		fault.ClearFilters(who),
		fault.FlipArchiveBits(who, fault.Seals),
		fault.FlipArchiveBits(who, fault.Tables),
		fault.FlipArchiveBits(who, fault.Manifests),
		fault.TruncateArchive(who, fault.Tables),
		fault.TruncateArchive(who, fault.Manifests),
		fault.Abandoned(fault.CorruptArchiveBlocks(who)))(ctx, r)
	for _, n := range r.Cluster.Founders() {
		if err == nil && r.Retired[n.ID()] {
			return r.replace(ctx, n, r.Cluster.Node("n4"))
		}
	}
	return err
}

func anyMember(_ context.Context, e *fault.Env) ([]*cluster.Node, error) {
	return []*cluster.Node{pick(e.Random, e.Members()...)}, nil
}

func archiveTransfer() *Scenario {
	return &Scenario{
		Name: "archive-transfer",
		About: "followers catch up from snapshots with rows and sealed generations; the leader is killed during one transfer, and " +
			"the follower is recovered during another; new members join",
		Flags: []string{"--trailing-entries=0", longStallTimeout}, ArchiveRecords: tinyGenerations,
		Workloads: archived, Rate: archivedRate,
		Steps: func(ctx context.Context, r *Run) error {
			err := During(500*time.Millisecond, time.Second, fault.BlackHole(fault.Leader), fault.KillSender())(ctx, r)
			if err != nil {
				return err
			}
			if err := r.forceRewrite(ctx); err != nil {
				return err
			}
			return recoverDuringTransfer(ctx, r)
		},
		Expect: check.Expect{Applied: delivered, Archived: 3, Restores: 2, LeaderChanges: 2, FaultWindows: true},
	}
}
