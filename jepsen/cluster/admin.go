//go:build linux

package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/internal/localadmin"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// detailsTimeout bounds one question.
	detailsTimeout = 5 * time.Second
	// snapshotTimeout bounds the taking of one snapshot.
	snapshotTimeout = 30 * time.Second
)

// Details asks the node through the socket in its data folder what only an operator on its machine may know.
func (n *Node) Details(ctx context.Context) (s *kvoncev1.StateResponse, err error) {
	err = n.admin(ctx, detailsTimeout, func(ctx context.Context, c kvoncev1.AdminClient) error {
		s, err = c.State(ctx, &kvoncev1.StateRequest{})
		return err
	})
	return s, err
}

// Snapshot has the node take a snapshot now, which waits for the disk.
func (n *Node) Snapshot(ctx context.Context) error {
	return n.admin(ctx, snapshotTimeout, func(ctx context.Context, c kvoncev1.AdminClient) error {
		_, err := c.Snapshot(ctx, &kvoncev1.SnapshotRequest{})
		return err
	})
}

func (n *Node) admin(ctx context.Context, patience time.Duration, call func(context.Context, kvoncev1.AdminClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	conn, err := localadmin.Dial(n.DataDir())
	if err != nil {
		return err
	}
	return errors.Join(call(ctx, kvoncev1.NewAdminClient(conn)), conn.Close())
}
