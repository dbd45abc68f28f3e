//go:build linux

package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
)

// History notes that the upgrade scenario must record.
const (
	levelRisen     = "the feature level has risen at all nodes"
	oldRefused     = "a node of the released version was refused, and let in with today's"
	oldAccepted    = "a node of the released version joined, and was then upgraded"
	versionsShared = "nodes of both versions archived messages and served a lock"
)

// oldMembers returns the IDs of the members that run the released version.
func (r *Run) oldMembers() (ids []string) {
	for _, n := range r.Cluster.Nodes() {
		if n.Binary() == r.Old && !r.Retired[n.ID()] {
			ids = append(ids, n.ID())
		}
	}
	return ids
}

// checkLevelHeld checks that the feature level does not exceed what the remaining old nodes support.
func (r *Run) checkLevelHeld(ctx context.Context) error {
	old := r.oldMembers()
	for id, s := range r.Cluster.Survey(ctx) {
		if len(old) > 0 && s.GetFeatureLevel() > releasedLevel {
			return &fault.Misbehaviour{Text: fmt.Sprintf("%s is at feature level %d while %v are of the released version", id, s.GetFeatureLevel(), old)}
		}
	}
	return nil
}

// checkOldMembersReported checks that the upgraded nodes correctly report which members prevent the
// feature level from rising.
func (r *Run) checkOldMembersReported(ctx context.Context) error {
	if !upgradeRaisesLevel {
		return nil
	}
	old := r.oldMembers()
	for id, s := range r.Cluster.Survey(ctx) {
		var named []string
		for _, m := range s.GetMembers() {
			if m.GetFeatureLevel() <= releasedLevel {
				named = append(named, m.GetId())
			}
		}
		if !slices.Contains(old, id) && !slices.Equal(named, old) {
			return fmt.Errorf("%s says that %v hold the feature level back, and not %v", id, named, old)
		}
	}
	return nil
}

// awaitArchiveAndLocks waits until every member of a mixed-version cluster has archived messages, and
// the cluster has applied a new write under a lock.
func (r *Run) awaitArchiveAndLocks(ctx context.Context) error {
	old := len(r.oldMembers())
	if old == 0 || old == len(r.Members()) {
		return nil
	}
	since := r.Recorder.Now()
	isNewLockedWrite := func(op history.Operation) bool {
		return op.Kind == history.LockedWrite && op.Outcome == history.Applied && op.Start > since
	}
	err := fault.Eventually(ctx, "use the archive and locks with mixed versions", func(ctx context.Context) error {
		for _, n := range r.Members() {
			if !n.HasArchived(ctx) {
				return fmt.Errorf("%s has archived no messages", n.ID())
			}
		}
		if ops, _ := r.Recorder.History(); !slices.ContainsFunc(ops, isNewLockedWrite) {
			return errors.New("no write under a lock was applied")
		}
		return nil
	})
	if err == nil {
		r.Recorder.Event(history.Event{Type: history.Note, Text: versionsShared})
	}
	return err
}

// joinWithRelease checks that the cluster accepts n although it runs the released version, because
// the feature level has not risen. It then upgrades n.
func (r *Run) joinWithRelease(ctx context.Context, n *cluster.Node) error {
	c, err := r.Open(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	if err := r.join(ctx, c, n); err != nil {
		return err
	}
	if err := r.awaitArchiveAndLocks(ctx); err != nil {
		return err
	}
	// No replay is checked here: the asker's connection to n may still be backing off, because n
	// was down for most of the run.
	if err := fault.Exchange("upgrade", r.Today, fault.Only(n)).For(ctx, r.Env, mixedVersionTime); err != nil {
		return err
	}
	r.Recorder.Event(history.Event{Type: history.Note, Text: oldAccepted})
	return nil
}

// join starts n and adds it to the cluster.
func (r *Run) join(ctx context.Context, c *client.Client, n *cluster.Node) error {
	if err := n.Start(); err != nil {
		return err
	}
	delete(r.Retired, n.ID())
	r.Recorder.Event(history.Event{Type: history.Started, Node: n.ID()})
	return changeMembers(ctx, func(ctx context.Context) error { return c.AddMember(ctx, n.ID(), n.RaftAddress()) })
}

// awaitLevelIncrease waits until all nodes have raised their feature level, which must happen
// automatically.
func (r *Run) awaitLevelIncrease(ctx context.Context) error {
	err := fault.Until(ctx, settleTimeout, func(ctx context.Context) error {
		all := r.Cluster.Survey(ctx)
		for _, n := range r.Cluster.Nodes() {
			if level := all[n.ID()].GetFeatureLevel(); level <= releasedLevel && !r.Retired[n.ID()] {
				return fmt.Errorf("%s is at feature level %d", n.ID(), level)
			}
		}
		return nil
	})
	if err != nil {
		return &fault.Misbehaviour{Text: "no node is of the released version any more, and " + err.Error()}
	}
	r.Recorder.Event(history.Event{Type: history.Note, Text: levelRisen})
	return nil
}

// joinAfterUpgrade checks that the cluster rejects n while n runs the last release, and accepts
// n once it runs the current version. This shows that the version was the only reason for the
// rejection.
func (r *Run) joinAfterUpgrade(ctx context.Context, n *cluster.Node) error {
	c, err := r.Open(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	add := func(ctx context.Context) error { return c.AddMember(ctx, n.ID(), n.RaftAddress()) }
	if err := n.Start(); err != nil {
		return err
	}
	if err := awaitRejection(ctx, n, add); err != nil {
		return err
	}
	if _, err := n.Kill(ctx); err != nil {
		return err
	}
	n.SetBinary(r.Today)
	if err := r.join(ctx, c, n); err != nil {
		return err
	}
	r.Recorder.Event(history.Event{Type: history.Note, Text: oldRefused})
	return nil
}

// awaitRejection waits until n is running and the cluster has rejected n for not supporting the
// cluster's feature level.
func awaitRejection(ctx context.Context, n *cluster.Node, add func(context.Context) error) error {
	err := fault.Until(ctx, settleTimeout, func(ctx context.Context) error {
		if _, err := n.Status(ctx); err != nil {
			return err
		}
		err := add(ctx)
		if err == nil {
			return &fault.Misbehaviour{Text: "a cluster takes in " + n.ID() + ", which knows too low a feature level"}
		} else if errors.Is(err, client.ErrRefused) && strings.Contains(err.Error(), "feature level") {
			return nil
		}
		return err
	})
	var violation *fault.Misbehaviour
	if err == nil || errors.As(err, &violation) {
		return err
	}
	return &fault.Misbehaviour{Text: "a node that knows too low a feature level isn't refused: " + err.Error()}
}
