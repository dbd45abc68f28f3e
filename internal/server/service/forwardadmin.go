package service

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// forwardedKey marks the context of a change that has been forwarded, so that it takes no second hop.
type forwardedKey struct{}

// leaderToForwardTo returns the leader's ID if this node must forward a cluster change, or else "".
func (s *Service) leaderToForwardTo(ctx context.Context, requested bool) string {
	h := s.started.Load()
	if !requested || h == nil || ctx.Value(forwardedKey{}) != nil {
		return ""
	}
	leader := h.replica.OtherLeader()
	return leader
}

// forwardChange has the leader authorize, audit and execute a cluster change. It returns the new
// leader after a transfer.
func (s *Service) forwardChange(ctx context.Context, leader string, m *kvoncev1.ClusterChange) (*kvoncev1.Leader, error) {
	m.Caller = callerTo(transport.CredentialsOf(ctx))
	out, err := s.started.Load().remotes.Change(ctx, leader, m)
	return out.GetLeader(), err
}

// Change implements the Forwarding service.
func (p *peer) Change(ctx context.Context, m *kvoncev1.ClusterChange) (*kvoncev1.ClusterChangeResponse, error) {
	if _, err := p.handlerFor(m.GetIncarnation()); err != nil {
		return nil, err
	}
	ctx = transport.WithCredentials(context.WithValue(ctx, forwardedKey{}, true), credentialsFrom(m.GetCaller()))
	var (
		transfer *kvoncev1.TransferLeaderResponse
		err      error
	)
	switch {
	case m.GetTransferLeader() != nil:
		transfer, err = p.service.TransferLeader(ctx, m.GetTransferLeader())
	case m.GetAddMember() != nil:
		_, err = p.service.AddMember(ctx, m.GetAddMember())
	case m.GetPromoteMember() != nil:
		_, err = p.service.PromoteMember(ctx, m.GetPromoteMember())
	case m.GetRemoveMember() != nil:
		_, err = p.service.RemoveMember(ctx, m.GetRemoveMember())
	default:
		err = status.Error(codes.InvalidArgument, "the cluster change is missing or of an unknown kind")
	}
	return &kvoncev1.ClusterChangeResponse{Leader: transfer.GetLeader()}, err
}

// statusOfMember fetches another member's status for a caller that cannot reach it.
func (s *Service) statusOfMember(ctx context.Context, id string) (*kvoncev1.StatusResponse, error) {
	k, err := s.authorizedReplica(ctx, access.Monitor)
	if err != nil {
		return nil, err
	}
	for _, member := range k.Members().Servers {
		if string(member.ID) != id {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, memberStatusTimeout)
		defer cancel()
		out, err := s.started.Load().remotes.PeerStatus(ctx, id)
		if err != nil {
			return nil, status.Errorf(codes.Unavailable, "%s cannot reach %s: %s", s.self.ID, id, status.Convert(err).Message())
		}
		return out, nil
	}
	return nil, status.Errorf(codes.InvalidArgument, "node %q is not a member", id)
}
