package service

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxListed is the maximum number of items in one page of a listing.
const maxListed = 1000

// Welcome implements transport.Backend.
func (s *Service) Welcome(hello *kvoncev1.Hello) *kvoncev1.Welcome {
	w := &kvoncev1.Welcome{Code: kvoncev1.Code_OK, ClusterName: s.self.ClusterName, NodeId: s.self.ID, Forwards: true}
	h := s.started.Load()
	if h == nil {
		return w
	}
	w.Leader = h.replica.Leader()
	view := h.replica.View()
	if !view.Initialized() {
		return w
	}
	clusterID := view.ClusterID()
	w.Incarnation = clusterID[:]
	if want := hello.GetIncarnation(); len(want) > 0 && string(want) != string(clusterID[:]) {
		w.Code = kvoncev1.Code_WRONG_CLUSTER
		// The length of the requested cluster ID was validated earlier.
		if last, ok := view.Replaces(fsm.ID(want)); ok {
			// This restored cluster may never reach a quorum, and a client that switches to it
			// cannot switch back.
			if !view.Established() {
				w.Code, w.Incarnation, w.Message = kvoncev1.Code_NOT_READY, nil, "the restored cluster has not started yet"
				return w
			}
			w.Succession = &kvoncev1.Succession{LastIndex: last.Index, LastTerm: last.Term}
		}
		w.Message = fmt.Sprintf("cluster ID mismatch: this is cluster %x, not %x", clusterID, want)
	}
	return w
}

// Status implements transport.Backend.
func (s *Service) Status(ctx context.Context, r *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error) {
	if id := r.GetNodeId(); id != "" && id != s.self.ID {
		return s.statusOfMember(ctx, id)
	}
	out := s.Describe()
	if err := s.authorizeCluster(ctx, access.Monitor); err != nil {
		out = restricted(out)
		if errors.Is(err, errUnauthenticated) {
			out.AuthenticationError = err.Error()
		}
	}
	return out, nil
}

// restricted returns the part of a status that callers without the monitor permission may see.
func restricted(s *kvoncev1.StatusResponse) *kvoncev1.StatusResponse {
	out := &kvoncev1.StatusResponse{Restricted: true, NodeId: s.GetNodeId(), ClusterName: s.GetClusterName(), Incarnation: s.GetIncarnation(),
		Leader: s.GetLeader(), Role: s.GetRole(), Term: s.GetTerm(), Ready: s.GetReady(), AppliedIndex: s.GetAppliedIndex()}
	for _, m := range s.GetMembers() {
		out.Members = append(out.Members, &kvoncev1.Member{Id: m.GetId(), Voter: m.GetVoter()})
	}
	return out
}

var errNotReady = status.Error(codes.Unavailable, replica.ErrNotReady.Error())

// loadedReplica returns the replica once the cluster is founded and the replica has replayed the log
// entries that were written before this node joined. Until then it returns nil.
func (s *Service) loadedReplica() *replica.Replica {
	if h := s.started.Load(); h != nil && h.replica.Founded() && h.replica.HasJoined() {
		return h.replica
	}
	return nil
}

// authorizedReplica checks a cluster-wide permission and returns the replica. It fails if the
// replica is not ready yet.
func (s *Service) authorizedReplica(ctx context.Context, permission access.Permission) (*replica.Replica, error) {
	// Get the replica before checking the permission, because the access rules may be stale until
	// the replica is loaded.
	k := s.loadedReplica()
	if err := s.requirePermission(ctx, permission); err != nil {
		return nil, err
	}
	if k == nil {
		return nil, errNotReady
	}
	return k, nil
}

// ListClients implements transport.Backend.
func (s *Service) ListClients(ctx context.Context, r *kvoncev1.ListClientsRequest) (*kvoncev1.ListClientsResponse, error) {
	k, err := s.authorizedReplica(ctx, access.Monitor)
	if err != nil {
		s.recordAudit(ctx, err, "clients")
		return nil, err
	}
	limit := r.GetLimit()
	if limit == 0 || limit > maxListed {
		limit = maxListed
	}
	view := k.View()
	out := &kvoncev1.ListClientsResponse{}
	view.Registry().EachClient(r.GetAfterId()+1, func(c *registry.Client) bool {
		if uint64(len(out.Clients)) == limit {
			out.More = true
			return false
		}
		out.Clients = append(out.Clients, clientInfoTo(c, view.Time()))
		return true
	})
	return out, nil
}

// GetSettings implements transport.Backend.
func (s *Service) GetSettings(ctx context.Context, _ *kvoncev1.GetSettingsRequest) (*kvoncev1.GetSettingsResponse, error) {
	k, err := s.authorizedReplica(ctx, access.Monitor)
	if err != nil {
		s.recordAudit(ctx, err, "settings list")
		return nil, err
	}
	return &kvoncev1.GetSettingsResponse{Settings: settingsOf(k.View())}, nil
}

func settingsOf(view *fsm.State) (list []*kvoncev1.SettingInfo) {
	values := view.Settings()
	for i, d := range fsm.SettingInfos() {
		list = append(list, &kvoncev1.SettingInfo{Name: d.Name, Value: values[i], DefaultValue: d.Default,
			Min: d.Min, Max: fsm.Setting(i).MaxAt(view.Level()), Unit: d.Unit, Description: d.Description})
	}
	return list
}

// TransferLeader implements transport.Backend.
func (s *Service) TransferLeader(ctx context.Context, r *kvoncev1.TransferLeaderRequest) (*kvoncev1.TransferLeaderResponse, error) {
	if leader := s.leaderToForwardTo(ctx, r.GetForward()); leader != "" {
		next, err := s.forwardChange(ctx, leader, &kvoncev1.ClusterChange{TransferLeader: r})
		return &kvoncev1.TransferLeaderResponse{Leader: next}, err
	}
	out, err := s.transfer(ctx, r)
	s.recordAudit(ctx, err, "member transfer-leader", r.GetNodeId())
	return out, err
}

func (s *Service) transfer(ctx context.Context, r *kvoncev1.TransferLeaderRequest) (*kvoncev1.TransferLeaderResponse, error) {
	k, err := s.authorizedReplica(ctx, access.Administer)
	if err != nil {
		return nil, err
	}
	if !k.Stats().Leader {
		return nil, status.Error(codes.FailedPrecondition, replica.ErrNotLeader.Error())
	}
	// Raft would treat a transfer to this same node as a failure, which would delay later
	// transfers.
	if r.GetNodeId() == s.self.ID {
		return &kvoncev1.TransferLeaderResponse{Leader: k.Leader()}, nil
	}
	if err := s.awaitTarget(ctx, k, r.GetNodeId()); err != nil {
		return nil, err
	}
	if err := k.TransferTo(ctx, r.GetNodeId()); errors.Is(err, raftguard.ErrTransferOpen) {
		return nil, status.Error(codes.Unavailable, err.Error())
	} else if err != nil {
		return nil, status.Error(codes.Aborted, err.Error())
	}
	return &kvoncev1.TransferLeaderResponse{Leader: k.NextLeader(ctx)}, nil
}

// onLeader runs a membership change if this node is the leader and the caller is an administrator.
// It converts errors to gRPC statuses.
func (s *Service) onLeader(ctx context.Context, f func(*replica.Replica) error) error {
	k, err := s.authorizedReplica(ctx, access.Administer)
	if err != nil {
		return err
	}
	if k.Leads() != nil {
		return status.Error(codes.FailedPrecondition, replica.ErrNotLeader.Error())
	}
	err = f(k)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, replica.ErrNotLeader), errors.Is(err, raft.ErrNotLeader):
		return status.Error(codes.FailedPrecondition, replica.ErrNotLeader.Error())
	case replica.MayHappen(err):
		return status.Error(codes.Unavailable, "the outcome of the membership change is unknown; it is safe to retry")
	}
	return status.Error(codes.Aborted, err.Error())
}

// AddMember implements transport.Backend.
func (s *Service) AddMember(ctx context.Context, r *kvoncev1.AddMemberRequest) (*kvoncev1.AddMemberResponse, error) {
	if leader := s.leaderToForwardTo(ctx, r.GetForward()); leader != "" {
		_, err := s.forwardChange(ctx, leader, &kvoncev1.ClusterChange{AddMember: r})
		return &kvoncev1.AddMemberResponse{}, err
	}
	name, change := "member add", (*replica.Replica).AddMember
	if r.GetMoves() {
		name, change = "member update", (*replica.Replica).UpdateMember
	}
	err := s.onLeader(ctx, func(k *replica.Replica) error { return change(k, ctx, r.GetNodeId(), r.GetRaftAddress()) })
	s.recordAudit(ctx, err, name, r.GetNodeId(), r.GetRaftAddress())
	return &kvoncev1.AddMemberResponse{}, err
}

// PromoteMember implements transport.Backend.
func (s *Service) PromoteMember(ctx context.Context, r *kvoncev1.PromoteMemberRequest) (*kvoncev1.PromoteMemberResponse, error) {
	if leader := s.leaderToForwardTo(ctx, r.GetForward()); leader != "" {
		_, err := s.forwardChange(ctx, leader, &kvoncev1.ClusterChange{PromoteMember: r})
		return &kvoncev1.PromoteMemberResponse{}, err
	}
	err := s.onLeader(ctx, func(k *replica.Replica) error { return k.PromoteMember(ctx, r.GetNodeId()) })
	s.recordAudit(ctx, err, "member promote", r.GetNodeId())
	return &kvoncev1.PromoteMemberResponse{}, err
}

// RemoveMember implements transport.Backend.
func (s *Service) RemoveMember(ctx context.Context, r *kvoncev1.RemoveMemberRequest) (*kvoncev1.RemoveMemberResponse, error) {
	if leader := s.leaderToForwardTo(ctx, r.GetForward()); leader != "" {
		_, err := s.forwardChange(ctx, leader, &kvoncev1.ClusterChange{RemoveMember: r})
		return &kvoncev1.RemoveMemberResponse{}, err
	}
	err := s.onLeader(ctx, func(k *replica.Replica) error {
		if err := s.started.Load().disks.CheckRemoval(r.GetNodeId()); err != nil {
			return err
		}
		return k.RemoveMember(ctx, r.GetNodeId())
	})
	s.recordAudit(ctx, err, "member remove", r.GetNodeId())
	return &kvoncev1.RemoveMemberResponse{}, err
}
