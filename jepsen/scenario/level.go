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

// What an upgrade must have come to.
const (
	levelRisen = "the feature level has risen at all nodes"
	oldRefused = "a node of the released version was refused, and let in with today's"
)

// old lists the members of the released version.
func (r *Run) old() (ids []string) {
	for _, n := range r.Cluster.Nodes() {
		if n.Binary() == r.Old && !r.Retired[n.ID()] {
			ids = append(ids, n.ID())
		}
	}
	return ids
}

// levelHeld checks that the feature level does not exceed what the remaining old nodes support.
func (r upgrading) levelHeld(ctx context.Context) error {
	old := r.old()
	for id, s := range r.Cluster.Survey(ctx) {
		if len(old) > 0 && s.GetFeatureLevel() > r.oldLevel {
			return &fault.Misbehaviour{Text: fmt.Sprintf("%s is at feature level %d while %v are of the released version", id, s.GetFeatureLevel(), old)}
		}
	}
	return nil
}

// oldNamed looks whether the nodes of today's version say who holds the feature level back.
func (r upgrading) oldNamed(ctx context.Context) error {
	old := r.old()
	for id, s := range r.Cluster.Survey(ctx) {
		var named []string
		for _, m := range s.GetMembers() {
			if m.GetFeatureLevel() <= r.oldLevel {
				named = append(named, m.GetId())
			}
		}
		if !slices.Contains(old, id) && !slices.Equal(named, old) {
			return fmt.Errorf("%s says that %v hold the feature level back, and not %v", id, named, old)
		}
	}
	return nil
}

// rise waits until all nodes are at a higher feature level, which they must come to by themselves.
func (r upgrading) rise(ctx context.Context) error {
	err := fault.Until(ctx, settleTimeout, func(ctx context.Context) error {
		all := r.Cluster.Survey(ctx)
		for _, n := range r.Cluster.Nodes() {
			if level := all[n.ID()].GetFeatureLevel(); level <= r.oldLevel && !r.Retired[n.ID()] {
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

// join has a node of the released version refused, and lets it in when it is of today's: it was refused for nothing else.
func (r *Run) join(ctx context.Context, n *cluster.Node) error {
	c, err := r.Open(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }()
	add := func(ctx context.Context) error { return c.AddMember(ctx, n.ID(), n.RaftAddress()) }
	if err := n.Start(); err != nil {
		return err
	}
	if err := refused(ctx, n, add); err != nil {
		return err
	}
	if _, err := n.Kill(ctx); err != nil {
		return err
	}
	n.SetBinary(r.Today)
	if err := n.Start(); err != nil {
		return err
	}
	delete(r.Retired, n.ID())
	r.Recorder.Event(history.Event{Type: history.Started, Node: n.ID()})
	if err := changeMembers(ctx, add); err != nil {
		return err
	}
	r.Recorder.Event(history.Event{Type: history.Note, Text: oldRefused})
	return nil
}

// refused waits until the cluster has refused to take in a node that serves.
func refused(ctx context.Context, n *cluster.Node, add func(context.Context) error) error {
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
	var wrong *fault.Misbehaviour
	if err == nil || errors.As(err, &wrong) {
		return err
	}
	return &fault.Misbehaviour{Text: "a node that knows too low a feature level isn't refused: " + err.Error()}
}
