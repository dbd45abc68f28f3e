package node

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/durable"
	"github.com/kvonce/kvonce/internal/protection"
	"github.com/kvonce/kvonce/internal/raftguard"
	"github.com/kvonce/kvonce/internal/replica"
)

// Restored is the initial state of a restored cluster.
type Restored struct {
	*fsm.State
	addresses []string // where nodes of the old cluster may still run
}

// Restore makes a data folder from a backup, as that of one node of a new cluster: of ID, DataDir, ClusterName, InitialCluster and LogStore of a
// configuration, where an empty name is that of the backup. Each node makes its own, from the same backup, with the same list and the same token:
// the incarnation of the cluster comes of these, and no other cluster has it. The backup is read to its end before anything is written.
func Restore(from io.Reader, c Config, token string) (*Restored, error) {
	if err := c.validateRestore(); err != nil {
		return nil, &FatalError{ExitUsage, err}
	}
	dir := &folder{dir: c.DataDir, lock: flock.New(filepath.Join(c.DataDir, lockFile))}
	if err := dir.requireNew(); err != nil {
		return nil, err
	}
	s, _, err := backup.Read(from)
	if err != nil {
		return nil, err
	}
	restored := &Restored{s, knownAddresses(s, c.InitialCluster)}
	name := cmp.Or(c.ClusterName, s.ClusterName())
	s.Restore(name, restoredCluster(s, name, c.InitialCluster, token))
	return restored, dir.restore(s, &c)
}

func (c *Config) validateRestore() error {
	for _, p := range c.InitialCluster {
		if p.ID == c.ID {
			c.AdvertiseRaft = p.RaftAddress
		}
	}
	return cmp.Or(c.validateFolder(), c.validateCluster())
}

// restoredCluster derives an incarnation from the state of a backup and what the nodes of the new cluster are told, so that they needn't ask each
// other. The peers are in order. Versions that restore to different states derive different ids.
func restoredCluster(s *fsm.State, name string, peers []Peer, token string) (id fsm.Incarnation) {
	h := sha256.New()
	_, _ = fmt.Fprintf(h, "kvonce restore %d %x %d %d %016x %q %q", fsm.FeatureLevel, s.Incarnation(), s.Index(), s.Term(), s.Digest(), name, token) // a hash never fails
	for _, p := range peers {
		_, _ = fmt.Fprintf(h, " %q %q", p.ID, p.RaftAddress)
	}
	copy(id[:], h.Sum(nil))
	return id
}

// requireNew refuses a folder that has data of a node.
func (f *folder) requireNew() error {
	for _, name := range []string{identityFile, raftFolder} {
		_, err := os.Stat(filepath.Join(f.dir, name))
		if err == nil {
			return fmt.Errorf("data folder %s has data of a node (%s): give a new folder", f.dir, name)
		} else if !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("data folder: %w", err)
		}
	}
	return nil
}

// restore writes a data folder whose log begins after the state. What failed leaves nothing behind.
func (f *folder) restore(s *fsm.State, c *Config) (err error) {
	if err := durable.MkdirAll(f.dir); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	if err := f.takeLock(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := cmp.Or(f.requireNew(), os.RemoveAll(filepath.Join(f.dir, raftNew))); err != nil { // another process was faster; a crash left it
		return err
	}
	f.id = identity{Format: levelFormat, FeatureLevel: s.Level(), ID: c.ID, ClusterName: s.ClusterName(), Cluster: hexID(s.Incarnation())}
	if c.LogStore != LogInBolt {
		f.id.Format = walFormat
	}
	_, _ = rand.Read(f.id.Folder[:]) // never fails
	if len(c.InitialCluster) > 1 {
		f.id.AwaitedFounders = c.InitialCluster
	}
	err = f.makeRaft(members{c.ID: f.id.Folder}, func(_ raft.LogStore, stable raft.StableStore) error {
		if err := raftguard.NewVoteStore(stable).SetUint64([]byte("CurrentTerm"), s.Term()); err != nil {
			return err
		}
		if err := protection.NewKeeper(filepath.Join(f.dir, raftNew, protectionFile)).Note(protection.Of(s)); err != nil {
			return err
		}
		return writeSnapshot(filepath.Join(f.dir, raftNew), s, configurationOf(c.InitialCluster))
	})
	if err != nil {
		for _, name := range []string{raftNew, raftFolder, identityFile} {
			err = errors.Join(err, os.RemoveAll(filepath.Join(f.dir, name)))
		}
	}
	return err
}

// writeSnapshot puts a state into a raft folder, as the first snapshot of a cluster with these members.
func writeSnapshot(dir string, s *fsm.State, members raft.Configuration) error {
	if err := raftguard.PrepareSnapshotDir(dir); err != nil {
		return err
	}
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, keptSnapshots, replica.RaftLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		return err
	}
	_, inmem := raft.NewInmemTransport("") // only encodes addresses
	sink, err := raftguard.NewCheckedSnapshots(store, dir).Create(raft.SnapshotVersionMax, s.Index(), s.Term(), members, 1, inmem)
	if err != nil {
		return err
	}
	if err := s.WriteSnapshot(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
