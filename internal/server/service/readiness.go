package service

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Check is one condition that must hold for a node to be ready.
type Check struct {
	Name string
	OK   bool
	// Detail is a human-readable explanation.
	Detail string
}

// Checks returns the readiness checks, which show whether the node can serve requests and, if it
// cannot, the reason. Every readiness signal is derived from these checks.
func (s *Service) Checks() []Check {
	h := s.started.Load()
	if h == nil {
		return []Check{{"started", false, s.whyNotStarted()}}
	}
	return h.checks(h.replica.CaughtUp(), h.replica.Leader())
}

// Live returns an error if the node is stuck, so that only a restart can help.
func (s *Service) Live() error {
	if h := s.started.Load(); h != nil {
		return h.replica.Live()
	}
	return nil
}

// Ready reports whether all checks pass.
func Ready(checks []Check) bool {
	return !slices.ContainsFunc(checks, func(c Check) bool { return !c.OK })
}

// unreachableLeader is a leader that this node cannot call, and the explanation.
type unreachableLeader struct{ id, why string }

// LeaderUnreachable records why this node cannot call a leader. Pass an empty reason once it can.
func (s *Service) LeaderUnreachable(id, why string) {
	s.started.Load().unreachable.Store(&unreachableLeader{id, why})
}

// leaderKnownCheck passes if the node is the leader or can forward requests to it.
func (h *requestHandler) leaderKnownCheck(leader *kvoncev1.Leader) Check {
	if u := h.unreachable.Load(); u != nil && u.why != "" && u.id == leader.GetNodeId() {
		return Check{"leader", false, u.why}
	}
	return Check{"leader", leader.GetClientAddress() != "", cmp.Or(leader.GetNodeId(), h.whyLeaderless(), "none")}
}

func (h *requestHandler) checks(caughtUp bool, leader *kvoncev1.Leader) []Check {
	view := h.replica.View()
	started := Check{"started", true, "Raft is running"}
	if h.replica.Closed() {
		started.OK, started.Detail = false, "shutting down"
	}
	applied := Check{"applied", caughtUp, fmt.Sprintf("entry %d, not caught up with a leader", view.Index())}
	if caughtUp {
		applied.Detail = fmt.Sprintf("entry %d of %d", view.Index(), max(view.Index(), h.replica.Stats().CommitIndex))
	}
	loop := Check{"raft", true, "the Raft loop is responsive"}
	if err := h.replica.Responsive(); err != nil {
		loop.OK, loop.Detail = false, err.Error()
	}
	return []Check{
		started,
		loop,
		{"genesis", view.Established(), "cluster initialization entry"},
		h.leaderKnownCheck(leader),
		applied,
		h.levelCheck(view, caughtUp),
		h.filesCheck(),
	}
}

// levelCheck judges the feature level only once the node has caught up, because a node that replays
// its log passes through the earlier levels.
func (h *requestHandler) levelCheck(view *fsm.State, caughtUp bool) Check {
	detail := fmt.Sprintf("feature level %d", view.Level())
	switch {
	case !caughtUp || !view.Initialized():
	case !view.CanServe():
		return Check{"level", false, fmt.Sprintf("%s, but this version serves only from level %d; "+
			"upgrade the other members, or release their --hold-feature-level", detail, fsm.MinServingLevel)}
	case h.replica.AwaitsLevel():
		return Check{"level", false, detail + ", waiting for the leader to raise it"}
	}
	return Check{"level", true, detail}
}

func (h *requestHandler) filesCheck() Check {
	intact, detail := h.disks.Files()
	return Check{"files", intact, detail}
}
