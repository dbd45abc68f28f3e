// Package datadir manages a node's data directory: its lock, identity and format, the Raft stores,
// log migration, restore and recovery. It does not use the network.
package datadir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/internal/sys/inventory"
)

// File names within a data directory.
const (
	lockFile       = "lock"
	identityFile   = "node.json"
	raftDir        = "raft"
	raftNew        = "raft.new" // renamed to raftDir when complete
	membersFile    = "members.json"
	protectionFile = "protection"
	boltFile       = "raft.db"
	walDir         = "wal"
	watchFile      = "watch-history"
)

// Dir is an open, locked data directory.
type Dir struct {
	path   string
	lock   *flock.Flock
	stores []io.Closer // in the order in which they were opened
	files  inventory.Files

	mu sync.Mutex // guards id once Raft is running
	id Identity
}

// Open locks a directory and reads its identity, or creates an identity if the directory is empty.
// If id or clusterName is empty, that value is not checked.
func Open(path, id, clusterName string) (*Dir, error) {
	if err := durable.MkdirAll(path); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	d := &Dir{path: path}
	if err := d.takeLock(); err != nil {
		return nil, err
	}
	err := durable.SyncTree(path) // the previous process may have exited after a rename but before syncing it
	if err == nil {
		err = d.finishRecovery()
	}
	if err == nil {
		err = d.readIdentity(id, clusterName)
	}
	if err == nil {
		err = d.checkRaftDir()
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// Close releases the lock. It does not close the stores, which Raft may still be using.
func (d *Dir) Close() error { return d.lock.Unlock() }

// Check verifies that a node may use a directory. It does not lock the directory, because the node
// may be running.
func Check(path, id, clusterName string) error {
	text, err := os.ReadFile(filepath.Join(path, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	return (&Dir{path: path}).parseIdentity(text, id, clusterName)
}

// HasData reports whether a directory holds Raft data, including data staged by an interrupted
// recovery.
func HasData(path string) (bool, error) {
	if found, err := exists(RaftPath(path)); found || err != nil {
		return found, err
	}
	return exists(filepath.Join(path, recoveredDir, raftDir))
}

// exists distinguishes a missing file from one that cannot be inspected.
func exists(path string) (bool, error) {
	_, err := os.Stat(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("data directory: %w", err)
	}
	return err == nil, nil
}

// RaftPath returns the subdirectory that holds the Raft stores.
func RaftPath(path string) string { return filepath.Join(path, raftDir) }

// ProtectionPath returns the path of the file that a protection.Keeper uses.
func ProtectionPath(path string) string { return filepath.Join(path, raftDir, protectionFile) }

// WatchHistoryPath returns the path of the file that holds a stopped node's watch history. The file
// is in the Raft directory, so that a recovery sets it aside with the rest of its cluster's data.
func WatchHistoryPath(path string) string { return filepath.Join(path, raftDir, watchFile) }

func (d *Dir) raft() string { return RaftPath(d.path) }

// takeLock locks the directory without waiting. If the directory is already locked, the error names
// the process that holds the lock.
func (d *Dir) takeLock() error {
	name := filepath.Join(d.path, lockFile)
	d.lock = flock.New(name)
	locked, err := d.lock.TryLock()
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	if !locked {
		owner, _ := os.ReadFile(name) // used only in the error message
		return fmt.Errorf("data directory %s is in use by another process (pid %s)", d.path, strings.TrimSpace(string(owner)))
	}
	return os.WriteFile(name, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o600)
}

// checkRaftDir removes a partly created Raft directory, and detects the loss of a complete one.
func (d *Dir) checkRaftDir() error {
	if err := os.RemoveAll(filepath.Join(d.path, raftNew)); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	_, err := os.Stat(d.raft())
	switch {
	// The node crashed after the rename but before it saved the Bootstrapped flag.
	case err == nil && !d.id.Bootstrapped:
		d.id.Bootstrapped = true
		return d.save()
	case errors.Is(err, os.ErrNotExist) && d.id.Bootstrapped:
		return replica.Unrecoverable("data directory %s has lost its raft subdirectory, which held the votes of node %s, so the "+
			"node must not vote again; check that its volume is mounted, or else remove it and add it under a new id", d.path, d.id.ID)
	case err != nil && !errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("data directory: %w", err)
	}
	return nil
}

// Bootstrap creates the Raft stores of a founder, with the initial configuration in the log.
func (d *Dir) Bootstrap(founders Members, peers []Peer) error {
	return d.createRaftDir(founders, func(logs raft.LogStore, stable raft.StableStore) error {
		_, inmem := raft.NewInmemTransport("") // used only to encode addresses
		conf, votes := raft.DefaultConfig(), raftguard.NewVoteStore(stable)
		conf.LocalID = raft.ServerID(d.id.ID)
		return raft.BootstrapCluster(conf, logs, votes, raft.NewInmemSnapshotStore(), inmem, configurationOf(peers))
	})
}

// PrepareJoin creates the empty Raft stores of a node that joins an existing cluster.
func (d *Dir) PrepareJoin() error {
	return d.createRaftDir(Members{}, func(raft.LogStore, raft.StableStore) error { return nil })
}

// createRaftDir atomically creates the Raft directory. The fill function writes the initial log and
// votes.
func (d *Dir) createRaftDir(m Members, fill func(raft.LogStore, raft.StableStore) error) error {
	dir := filepath.Join(d.path, raftNew)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := writeJSON(filepath.Join(dir, membersFile), m); err != nil {
		return err
	}
	if err := createStores(dir, d.id.inWAL(), fill); err != nil {
		return err
	}
	if err := durable.SyncDir(dir); err != nil {
		return err
	}
	if err := os.Rename(dir, d.raft()); err != nil {
		return err
	}
	d.id.Bootstrapped = true
	return errors.Join(durable.SyncDir(d.path), d.save())
}

// configurationOf returns a Raft configuration in which all peers are voters.
func configurationOf(peers []Peer) (c raft.Configuration) {
	for _, p := range peers {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(p.ID), Address: raft.ServerAddress(p.RaftAddress)})
	}
	return c
}
