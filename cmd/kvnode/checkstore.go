package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/sys/writable"
)

// testExistingBackup checks that this user can continue what other hosts have written to a directory
// store. A test object does not show that, because each file is private to the user that created it.
func (m *Main) testExistingBackup(ctx context.Context, store objectstore.Store, c *node.Config) error {
	if own, err := datadir.ClusterOf(c.DataDir); err != nil {
		return err
	} else if own != (fsm.ID{}) {
		return testClusterDirectory(ctx, store, own)
	}
	// The node has no cluster yet, and other users' clusters may share the location.
	dirs, err := store.Directories(ctx, "")
	if err != nil {
		return err
	}
	var failures []error
	anyUsable := false
	for _, dir := range dirs {
		id, ok := replay.ParseClusterID(dir)
		if !ok {
			continue
		}
		if err := testClusterDirectory(ctx, store, id); err != nil {
			failures = append(failures, err)
		} else {
			anyUsable = true
		}
	}
	if c.Join && !anyUsable {
		return errors.Join(failures...)
	}
	for _, err := range failures {
		m.eprintf("warning: %v\n", err)
	}
	return nil
}

func testClusterDirectory(ctx context.Context, store objectstore.Store, id fsm.ID) error {
	h := history.New(store, id, nil)
	_, err := replay.DescribeCluster(ctx, h)
	if err == nil {
		err = writable.Dir(filepath.Join(store.String(), h.Prefix()))
	}
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("user %d cannot use the existing backup of cluster %x: %w; run that cluster's nodes with "+
			"the same user ID on every host, and make that user the owner of the backup's files", os.Geteuid(), id, err)
	}
	return err
}
