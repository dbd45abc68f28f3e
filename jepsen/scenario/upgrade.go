//go:build linux

package scenario

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// releasedLevel is the highest feature level that the last release supports.
var releasedLevel = released.Levels[released.Latest]

// upgradeRaisesLevel is true once the current version has a feature level that the last release lacks.
var upgradeRaisesLevel = releasedLevel < fsm.FeatureLevel

func upgrade() *Scenario {
	afterwards, notes, exits := "that release can still join", []string{versionsShared, oldAccepted}, 7
	if upgradeRaisesLevel {
		afterwards = "the feature level then rises and excludes that release"
		notes, exits = []string{versionsShared, levelRisen, oldRefused}, 8
	}
	return &Scenario{
		Name: "upgrade",
		About: "rolling upgrade from release " + released.Numbers[released.Latest] + " with one rollback; " +
			"both versions archive messages and grant locks; " + afterwards +
			"; authentication is enabled, and earlier requests stay deduplicated",
		Release: released.Latest, Nodes: 4, Joining: 1, Flags: []string{"--snapshot-entries=100", "--trailing-entries=10"},
		Workloads: func(r *Run) []workload.Workload { return append(allWorkloads(r), workload.Messages()) },
		Workers:   2, Rate: 40, Copiers: 1, Askers: 1, Batches: true,
		Steps: rollingUpgrade,
		Expect: check.Expect{Applied: common, Replayed: 50, LeaderChanges: 2, Restores: 2, Kills: exits, Notes: notes,
			Bookings: 10, FaultWindows: true},
		Gap: 10 * time.Second,
	}
}

// mixedVersionTime is how long the mixed-version cluster serves traffic after each step.
const mixedVersionTime = time.Second

// rollingUpgrade upgrades all nodes from the last release to the current version. During the
// upgrade, a node of each version acts as leader for followers of the other version, and sends them
// its snapshots.
func rollingUpgrade(ctx context.Context, r *Run) error {
	nodes := r.Cluster.Nodes()[:3]
	r.Random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	first, second, last := fault.Only(nodes[0]), fault.Only(nodes[1]), fault.Only(nodes[2])
	err := r.acrossVersions(ctx,
		fault.ExchangeLate("late-upgrade", r.Today, first), // all other nodes run the last release
		fault.Lead(first),
		fault.Exchange("downgrade", r.Old, first),
		fault.Exchange("upgrade", r.Today, first),
		fault.Exchange("upgrade", r.Today, second),
		fault.Lead(last),
		fault.ExchangeLate("late-restart", r.Old, last), // all other nodes run the current version
		fault.Exchange("upgrade", r.Today, last))
	if err != nil || len(r.oldMembers()) > 0 { // a replayed schedule may skip some upgrades
		return err
	}
	if !upgradeRaisesLevel {
		if err := r.toggleAuth(ctx); err != nil {
			return err
		}
		return r.joinWithRelease(ctx, r.Cluster.Node("n4"))
	}
	if err := r.awaitLevelIncrease(ctx); err != nil {
		return err
	}
	if err := r.acrossVersions(ctx, fault.TooOld(r.Old, first)); err != nil {
		return err
	}
	if err := r.toggleAuth(ctx); err != nil {
		return err
	}
	return r.joinAfterUpgrade(ctx, r.Cluster.Node("n4"))
}

// acrossVersions runs faults while responses are being dropped. Each fault is confirmed once all
// nodes replay the earlier responses. Healing completes once the digests of all nodes have been
// recorded at the same index.
func (r *Run) acrossVersions(ctx context.Context, faults ...fault.Fault) error {
	for _, f := range faults {
		inject, confirm := f.Inject, f.Confirm
		f.Inject = func(ctx context.Context, e *fault.Env, nodes []*cluster.Node) error {
			if err := fault.Until(ctx, settleTimeout, r.Askers[0].Ask); err != nil {
				return &fault.Misbehaviour{Text: "nothing is broken, and " + err.Error()}
			}
			drop := fault.DropAnswers(0.2)
			err := drop.Inject(ctx, e, e.Cluster.Nodes())
			return errors.Join(err, inject(ctx, e, nodes), drop.Heal(ctx, e, e.Cluster.Nodes()))
		}
		f.Confirm = func(ctx context.Context, e *fault.Env, nodes []*cluster.Node) error {
			return errors.Join(confirm(ctx, e, nodes), r.checkReplayed(ctx), r.checkLevelHeld(ctx), r.checkOldMembersReported(ctx))
		}
		f.Heal = func(ctx context.Context, _ *fault.Env, _ []*cluster.Node) error {
			return errors.Join(r.checkLevelHeld(ctx), r.awaitArchiveAndLocks(ctx), r.recordDigestsWhileIdle(ctx))
		}
		if err := f.For(ctx, r.Env, mixedVersionTime); err != nil {
			return err
		}
	}
	return nil
}

// checkReplayed checks that every member replays the responses that the first client in r.Askers
// has received.
func (r *Run) checkReplayed(ctx context.Context) error {
	for _, n := range r.Cluster.Nodes() {
		if r.Retired[n.ID()] {
			continue
		}
		err := r.Askers[0].Again(ctx, n.ID())
		if errors.Is(err, workload.ErrForgotten) {
			return &fault.Misbehaviour{Text: err.Error()}
		} else if err != nil {
			return err
		}
	}
	return nil
}

// recordDigestsWhileIdle stalls client requests until all nodes have the same applied index, and
// records their digests at that index.
func (r *Run) recordDigestsWhileIdle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	return r.WithoutRequests(func() error { return recordDigests(ctx, r.Env) })
}
