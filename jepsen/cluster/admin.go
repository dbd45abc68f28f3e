//go:build linux

package cluster

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/internal/server/localadmin"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// detailsTimeout is the timeout of one status query to a node.
	detailsTimeout = 5 * time.Second
	// snapshotTimeout is the timeout for taking one snapshot.
	snapshotTimeout = 30 * time.Second
)

// Details returns the node's internal state. It uses the admin socket in the data directory, which
// only local operators can access.
func (n *Node) Details(ctx context.Context) (s *kvoncev1.StateResponse, err error) {
	err = n.admin(ctx, detailsTimeout, func(ctx context.Context, c kvoncev1.AdminClient) error {
		s, err = c.State(ctx, &kvoncev1.StateRequest{})
		return err
	})
	return s, err
}

// Snapshot makes the node take a snapshot, and blocks until the snapshot is on disk.
func (n *Node) Snapshot(ctx context.Context) error {
	return n.admin(ctx, snapshotTimeout, func(ctx context.Context, c kvoncev1.AdminClient) error {
		_, err := c.Snapshot(ctx, &kvoncev1.SnapshotRequest{})
		return err
	})
}

// SaveGoroutines writes the stacks of the node's goroutines to goroutines.txt in its directory.
func (n *Node) SaveGoroutines(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, detailsTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/debug/pprof/goroutine?debug=2", nil)
	if err != nil {
		return err
	}
	response, err := localadmin.HTTPClient(n.DataDir()).Do(request)
	if err != nil {
		return err
	}
	stacks, err := io.ReadAll(response.Body)
	return errors.Join(err, response.Body.Close(), os.WriteFile(filepath.Join(n.Dir(), "goroutines.txt"), stacks, 0o600))
}

func (n *Node) admin(ctx context.Context, timeout time.Duration, call func(context.Context, kvoncev1.AdminClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := localadmin.Dial(n.DataDir())
	if err != nil {
		return err
	}
	return errors.Join(call(ctx, kvoncev1.NewAdminClient(conn)), conn.Close())
}
