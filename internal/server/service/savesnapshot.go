package service

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxSaves limits the number of concurrent backups. Each backup keeps a version of the state in
// memory, and that version takes more memory as later writes change the current state.
const maxSaves = 4

var errAlarm = status.Error(codes.Aborted,
	"digest alarm: the nodes' states differ and no majority agrees; "+
		"choose a node and back it up with serializable consistency")

// SaveSnapshot implements transport.SnapshotSaver. It saves an immutable version of the state, so
// clients can keep writing during the backup.
func (s *Service) SaveSnapshot(ctx context.Context, r *kvoncev1.SaveSnapshotRequest, w io.Writer) error {
	defer s.saves.Add(-1)
	if s.saves.Add(1) > maxSaves {
		s.budgets.Backups.Add(1)
		return status.Errorf(codes.ResourceExhausted, "too many concurrent backups (the limit is %d per node); retry later", maxSaves)
	}
	err := s.save(ctx, r, w)
	s.recordAudit(ctx, err, "snapshot save")
	return err
}

func (s *Service) save(ctx context.Context, r *kvoncev1.SaveSnapshotRequest, w io.Writer) error {
	k, err := s.authorizedReplica(ctx, access.Operate)
	if err != nil {
		return err
	}
	view, err := stateToSave(ctx, k, r.GetConsistency())
	if err != nil {
		return err
	}
	// Check the permission again, because the first check may have used stale access rules.
	if err := s.requirePermission(ctx, access.Operate); err != nil {
		return err
	}
	return k.CopyArchive(view, w, func(view *fsm.State, w io.Writer) error {
		return k.StopIfCorrupt(backup.Write(w, view, s.self.ID, s.self.Version, time.Now()))
	})
}

// stateToSave returns the state to back up: the cluster's newest state, or this node's local state
// if c is SERIALIZABLE.
func stateToSave(ctx context.Context, k *replica.Replica, c kvoncev1.Consistency) (*fsm.State, error) {
	if c == kvoncev1.Consistency_SERIALIZABLE {
		recalled := make(chan error, 1)
		k.AfterCatchUp(func(err error) { recalled <- err })
		if err := <-recalled; err != nil {
			return nil, status.Errorf(codes.Unavailable, "%v; if quorum is permanently lost, use 'kvnode recover' to recover this node's data", err)
		}
		return k.View(), nil
	}
	if k.Stats().DigestAlarm { // Without this check, scheduled backups could replace good backups with corrupt ones.
		return nil, errAlarm
	}
	view, err := k.Newest(ctx)
	if err != nil && k.Files().Loss() != nil {
		return nil, status.Errorf(codes.Unavailable, "%v; save with serializable consistency from the node with the "+
			"highest APPLIED in 'kvclient status', because the others may lack acknowledged writes", err)
	}
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return view, nil
}

// BackedUp records the time of the newest scheduled backup, for metrics. The zero time means that
// there is none.
func (s *Service) BackedUp(at time.Time) { s.backedUp.Store(&at) }

func (s *Service) lastBackup() time.Time {
	if at := s.backedUp.Load(); at != nil {
		return *at
	}
	return time.Time{}
}
