package node

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/backup/shipping"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// backupAdmin adds the commands for the continuous backup to the Admin service.
type backupAdmin struct {
	kvoncev1.AdminServer
	node *Node
}

// TakeBase implements the Admin service.
func (a backupAdmin) TakeBase(ctx context.Context, _ *kvoncev1.TakeBaseRequest) (*kvoncev1.TakeBaseResponse, error) {
	out, err := a.command(ctx, "admin backup-base", (*shipping.Shipper).TakeBase)
	return &kvoncev1.TakeBaseResponse{BaseIndex: out.BaseIndex}, err
}

// ResumeBackup implements the Admin service.
func (a backupAdmin) ResumeBackup(ctx context.Context, _ *kvoncev1.ResumeBackupRequest) (*kvoncev1.ResumeBackupResponse, error) {
	out, err := a.command(ctx, "admin backup-resume", (*shipping.Shipper).Resume)
	return &kvoncev1.ResumeBackupResponse{SetAside: uint64(out.SetAside), Directory: out.Directory, BaseIndex: out.BaseIndex}, err
}

func (a backupAdmin) command(ctx context.Context, action string,
	run func(*shipping.Shipper, context.Context) (shipping.Outcome, error)) (shipping.Outcome, error) {
	if a.node.shipper == nil {
		return shipping.Outcome{}, errors.New("this node has no continuous backup; use a node that has --backup-to")
	}
	out, err := run(a.node.shipper, ctx)
	a.node.service.AuditAdmin(ctx, err, action, out.Directory)
	return out, err
}

// TurnOffBackup implements the Admin service.
func (a backupAdmin) TurnOffBackup(ctx context.Context, _ *kvoncev1.TurnOffBackupRequest) (*kvoncev1.TurnOffBackupResponse, error) {
	agreement := a.node.backupWatch.agreement.Load()
	if agreement == nil {
		return nil, errors.New("this node is still starting; try again when it is ready")
	}
	err := agreement.TurnOff(ctx)
	if err != nil {
		err = status.Error(codes.Aborted, err.Error())
	}
	a.node.service.AuditAdmin(ctx, err, "admin backup-off")
	return &kvoncev1.TurnOffBackupResponse{}, err
}
