package raftguard

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/raft"
)

// ErrUnreadableSnapshot means that the newest snapshot exists, but cannot be listed. It does not
// imply corruption, which VerifySnapshots detects at the next startup.
var ErrUnreadableSnapshot = errors.New("cannot read the metadata of the newest snapshot")

// List implements raft.SnapshotStore. Raft's store omits a snapshot whose metadata it fails to
// read, so the state machine and Raft could start from different snapshots, and skip the writes
// between them. List returns ErrUnreadableSnapshot instead of omitting the newest.
func (c *CheckedSnapshots) List() ([]*raft.SnapshotMeta, error) {
	list, err := c.listOnce()
	if errors.Is(err, ErrUnreadableSnapshot) { // A newer snapshot may have replaced it meanwhile.
		return c.listOnce()
	}
	return list, err
}

// listOnce reads the directory first, so that it does not expect a snapshot that completes after
// the listing. Raft's store would also log a lost directory at every call.
func (c *CheckedSnapshots) listOnce() ([]*raft.SnapshotMeta, error) {
	entries, err := os.ReadDir(c.dir)
	if err != nil {
		return nil, err
	}
	list, err := c.SnapshotStore.List()
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		at, isSnapshot := parseSnapshotName(entry.Name())
		if !isSnapshot || !entry.IsDir() {
			continue
		}
		isNewerThanListed := len(list) == 0 || at.index > list[0].Index
		if isNewerThanListed {
			// Raft's store logs the cause, but does not return it.
			path := filepath.Join(c.dir, entry.Name())
			return nil, fmt.Errorf("%w, %s: %w", ErrUnreadableSnapshot, path, syscall.EIO)
		}
	}
	return list, nil
}
