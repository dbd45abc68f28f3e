package service

import (
	"context"
	"log/slog"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// snapshotTimeout limits the duration of a snapshot that an operator requests.
const snapshotTimeout = 5 * time.Minute

// Admin returns the gRPC service for the local admin socket.
func (s *Service) Admin(log *slog.Logger) kvoncev1.AdminServer { return &admin{service: s, log: log} }

type admin struct {
	kvoncev1.UnimplementedAdminServer
	service *Service
	log     *slog.Logger
}

func (a *admin) replica() (*replica.Replica, error) {
	if h := a.service.started.Load(); h != nil {
		return h.replica, nil
	}
	return nil, errNotReady
}

// State implements the Admin service.
func (a *admin) State(context.Context, *kvoncev1.StateRequest) (*kvoncev1.StateResponse, error) {
	k, err := a.replica()
	if err != nil {
		return nil, err
	}
	view, stats := k.View(), k.Stats()
	r := view.Registry()
	wall, _ := k.Clock()
	s := &kvoncev1.StateResponse{
		NodeId: a.service.self.ID, Leader: stats.Leader, Term: stats.Term, CommitIndex: stats.CommitIndex,
		AppliedIndex: view.Index(), Digest: view.Digest(), DigestScheme: fsm.DigestScheme,
		Restores: stats.Restores, Revision: view.Revision(), DigestAlarm: stats.DigestAlarm,
		Clients: uint64(r.Clients()), Tombstones: uint64(r.Tombstones()), Answers: uint64(r.Responses()),
		WallMs: wall.UnixMilli(),
	}
	if s.FirstLogIndex, s.LastLogIndex, err = k.LogOnDisk(); err == nil {
		s.SnapshotIndex, err = k.NewestSnapshot()
	}
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	return s, nil
}

// Snapshot implements the Admin service.
func (a *admin) Snapshot(ctx context.Context, _ *kvoncev1.SnapshotRequest) (*kvoncev1.SnapshotResponse, error) {
	k, err := a.replica()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()
	if err := k.Snapshot(ctx); err != nil {
		return nil, status.Errorf(codes.Unavailable, "snapshot: %v", err)
	}
	index, err := k.NewestSnapshot()
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	return &kvoncev1.SnapshotResponse{SnapshotIndex: index}, nil
}

// ClearAlarm implements the Admin service.
func (a *admin) ClearAlarm(ctx context.Context, _ *kvoncev1.ClearAlarmRequest) (*kvoncev1.ClearAlarmResponse, error) {
	k, err := a.replica()
	if err != nil {
		return nil, err
	}
	wasActive := k.ClearAlarm()
	if wasActive {
		a.service.AuditAdmin(ctx, nil, "admin clear-alarm")
		a.log.Warn("digest alarm cleared by an operator; resuming snapshot transfers")
	}
	return &kvoncev1.ClearAlarmResponse{Stood: wasActive}, nil
}

// AddAdministrator implements the Admin service.
func (a *admin) AddAdministrator(ctx context.Context, r *kvoncev1.AddAdministratorRequest) (*kvoncev1.AddAdministratorResponse, error) {
	changes := &kvoncev1.ChangeAccess{Changes: kvoncev1.NewAdministrator(r.GetUser(), r.GetTokenHash())}
	out := a.service.callLocally(ctx, &kvoncev1.Command{Kind: &kvoncev1.Command_ChangeAccess{ChangeAccess: changes}})
	if out.GetCode() != kvoncev1.Code_OK {
		return nil, status.Errorf(codes.Aborted, "%v: %s", out.GetCode(), out.GetMessage())
	}
	a.log.Warn("administrator created through the local admin socket", "user", r.GetUser())
	return &kvoncev1.AddAdministratorResponse{}, nil
}

// AuditAdmin records a command that came through the local admin socket.
func (s *Service) AuditAdmin(ctx context.Context, err error, action string, about ...string) {
	s.recordAudit(transport.WithCredentials(ctx, access.Credentials{Local: true}), err, action, about...)
}

// callLocally runs a command on behalf of the local operator, who has all permissions.
func (s *Service) callLocally(ctx context.Context, c *kvoncev1.Command) *kvoncev1.Response {
	return s.Call(transport.WithCredentials(ctx, access.Credentials{Local: true}), &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: c}})
}
