package service

import (
	"fmt"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// levelError reports that a command needs a higher feature level than the cluster has.
type levelError struct {
	needs, has uint64
	pending    bool // no member is known to hold the level back, as in a new cluster
}

func (e *levelError) Error() string {
	remedy := "upgrade all members and release --hold-feature-level"
	if e.pending {
		remedy = "it raises the level once all members have started and respond, so start any that are down, and retry"
	}
	return fmt.Sprintf("the command requires feature level %d, but the cluster is at %d; %s "+
		"('kvclient status' shows what is missing)", e.needs, e.has, remedy)
}

// checkLevel returns a levelError if the view is below the given feature level.
func (h *requestHandler) checkLevel(view *fsm.State, needs uint64) error {
	if view.Level() >= needs {
		return nil
	}
	return &levelError{needs: needs, has: view.Level(), pending: h.replica.MayUpgradeLevel(view)}
}

// checkLevelOf returns a levelError if the view is below the feature level that a command requires.
func (h *requestHandler) checkLevelOf(view *fsm.State, c *fsm.Command) error {
	if view.Level() == fsm.FeatureLevel {
		return nil // This saves decoding the calls of a batch.
	}
	return h.checkLevel(view, c.Level())
}

// asRetryableDuringStartup makes clients wait for a feature level that a new cluster is about to
// reach. A program that starts together with its cluster would otherwise fail its first write.
func (h *requestHandler) asRetryableDuringStartup(tooLow error) error {
	if !h.replica.AwaitsLevel() {
		return tooLow
	}
	return fmt.Errorf("the cluster is about to raise its feature level: %w", replica.ErrNotReady)
}

// clarifyLevelError returns the leader's response to a forwarded command. A leader of version
// 0.11.0 rejects an unknown command as invalid. If the real cause is the feature level,
// clarifyLevelError replaces the response with a feature level error.
func (h *requestHandler) clarifyLevelError(out *kvoncev1.Response, m *kvoncev1.Command) *kvoncev1.Response {
	if out.GetCode() != kvoncev1.Code_INVALID_ARGUMENT {
		return out
	}
	c, err := commandOf(m)
	if err != nil {
		return out
	}
	if err := h.checkLevelOf(h.replica.View(), &c); err != nil {
		return responseToError(err)
	}
	return out
}
