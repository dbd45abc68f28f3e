package service

import (
	"context"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// RequiresTLS reports whether require_tls is set in this node's newest state.
func (s *Service) RequiresTLS() bool {
	h := s.started.Load()
	return h != nil && h.replica.View().Settings()[fsm.RequireTLS] == 1
}

// RequireTLS sets require_tls to 1 on behalf of the local operator. It does so only if this node is
// the leader and runs with --require-tls, and if the cluster is ready for the change. Call
// RequireTLS periodically.
func (s *Service) RequireTLS(ctx context.Context) {
	h := s.started.Load()
	if h == nil || !h.keepsTLS || h.replica.Leads() != nil {
		return
	}
	view, change := h.replica.View(), &fsm.Command{Changes: []fsm.Change{{Setting: fsm.RequireTLS, Value: 1}}}
	if view.Settings()[fsm.RequireTLS] == 1 || h.checkMemberCertificates(change) != nil {
		return
	}
	set := &kvoncev1.SetSettings{Settings: []*kvoncev1.SetSettings_Setting{{Name: "require_tls", Value: 1}}}
	s.callLocally(ctx, &kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{SetSettings: set}})
}

// checkTLSFlag rejects a settings change that RequireTLS would revert.
func (h *requestHandler) checkTLSFlag(c *fsm.Command) error {
	if h.keepsTLS && slices.Contains(c.Changes, fsm.Change{Setting: fsm.RequireTLS, Value: 0}) {
		return invalid("require_tls", "cannot be disabled while the leader runs with --require-tls; "+
			"restart all nodes with --require-tls=false first")
	}
	return nil
}

// checkMemberCertificates rejects enabling require_tls while a member has no known certificate,
// because the change would disconnect that member. Only the leader has been in contact with every
// member.
func (h *requestHandler) checkMemberCertificates(c *fsm.Command) error {
	if !slices.Contains(c.Changes, fsm.Change{Setting: fsm.RequireTLS, Value: 1}) {
		return nil
	}
	if h.replica.View().Settings()[fsm.RequireTLS] == 1 {
		return nil
	}
	var members []string
	for _, s := range h.replica.Members().Servers {
		members = append(members, string(s.ID))
	}
	if list := h.remotes.Uncertified(members); len(list) > 0 {
		return invalid("require_tls", "cannot be enabled: it would disconnect nodes with no known certificate: %s; "+
			"restart them with --tls-cert (or 'kvnode local --secure'), or remove them",
			strings.Join(list, ", "))
	}
	return nil
}
