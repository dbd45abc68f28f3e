package node

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
)

// knows asks a member who it is, and which feature level it knows.
func (r *running) knows(ctx context.Context, s raft.Server) (uint64, error) {
	if string(s.ID) == r.config.ID {
		return fsm.FeatureLevel, nil
	}
	h, err := r.layer.ProbeNode(ctx, string(s.ID))
	if err != nil {
		return 0, err
	}
	return uint64(h.GetFeatureLevel()), r.peers.Check(h)
}

// rise shuts out the versions that don't know a feature level: they must neither open this folder nor talk with this node.
// Raft sends an entry on after it was stored, so that none of them ever gets the one that raises the level.
func (r *running) rise(level uint64) error {
	switch {
	case level > fsm.FeatureLevel:
		return &replica.UnfitError{Err: errLevel(level)}
	case level <= max(1, r.dir.identity().FeatureLevel):
		return nil
	}
	if err := r.dir.setLevel(level); err != nil {
		return err
	}
	r.peers.identityChanged(r.dir.identity)
	r.layer.Recheck()
	return nil
}

// errLevel says that this version is too old.
func errLevel(level uint64) error {
	return fmt.Errorf("the cluster is at feature level %d, this version of kvnode knows %d: start a newer version with the same data folder", level, fsm.FeatureLevel)
}
