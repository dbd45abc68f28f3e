package datadir

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/server/protection"
	"github.com/kvonce/kvonce/internal/sys/durable"
)

// Target describes the node for which a backup is restored.
type Target struct {
	Path, ID, LogStore string
	ClusterName        string // if empty, the name in the backup is used
	Peers              []Peer // all members of the new cluster, sorted by id
	RestoreOptions
}

// RestoreOptions must be the same on every member of a restored cluster.
type RestoreOptions struct {
	Token          string // distinguishes repeated restores of one backup
	PauseConsumers bool   // pauses all consumers in the first snapshot
}

// Source is a backup to restore.
type Source struct {
	// Load returns the backup's state, and stores its archived messages in the last archive that it
	// has requested.
	Load func(newArchive func() (archive.Store, error)) (*fsm.State, error)
	// Accept, if not nil, may reject the first state of the new cluster.
	Accept func(*fsm.State) error
}

// File returns the source that reads a backup file.
func File(from io.Reader) Source {
	return Source{Load: func(newArchive func() (archive.Store, error)) (*fsm.State, error) {
		store, err := newArchive()
		if err != nil {
			return nil, err
		}
		s, _, err := replay.ImportFile(from, store)
		return s, err
	}}
}

// Restore creates the data directory for one member of a new cluster. Members that use the same
// backup, name, peers and options derive the same cluster id. The directory becomes usable only
// after the backup is verified. Restore returns the restored state and the Raft addresses at which
// old nodes may still be running. The returned state cannot read its archived messages.
func Restore(from Source, t Target) (s *fsm.State, addresses []string, err error) {
	if err := requireNew(t.Path); err != nil {
		return nil, nil, err
	}
	err = t.create(func(raftDir string, directory ID) (_ *fsm.State, err error) {
		draft := archive.NewDraft(raftDir, archive.Options{Owner: directory})
		defer func() { err = errors.Join(err, draft.Close()) }()
		if s, err = from.Load(draft.Start); err != nil {
			return nil, err
		}
		addresses = knownAddresses(s, t.Peers)
		t.startCluster(s)
		if from.Accept != nil {
			if err := from.Accept(s); err != nil {
				return nil, err
			}
		}
		return s, draft.Assign(replica.ArchiveState(s))
	})
	return s, addresses, err
}

// startCluster turns the state of a backup into the first state of the new cluster.
func (t Target) startCluster(s *fsm.State) {
	name := cmp.Or(t.ClusterName, s.ClusterName())
	s.Restore(name, restoredCluster(s, name, t.Peers, t.RestoreOptions))
	if t.PauseConsumers {
		s.PauseConsumers()
	}
}

// knownAddresses returns the Raft addresses in a backup's state and in a new member list.
func knownAddresses(s *fsm.State, peers []Peer) []string {
	set := map[string]bool{}
	s.EachNode(func(n *fsm.Node) bool {
		set[n.RaftAddress] = true
		return true
	})
	for _, p := range peers {
		set[p.RaftAddress] = true
	}
	delete(set, "")
	return slices.Sorted(maps.Keys(set))
}

// restoredCluster derives the new cluster id from the backup's state and the restore parameters, so
// that all members compute the same id without communicating. The peers must be sorted. If two
// kvonce versions would restore the backup to different states, they derive different ids.
func restoredCluster(s *fsm.State, name string, peers []Peer, o RestoreOptions) (id fsm.ID) {
	h := sha256.New()
	// Writing to a hash never fails.
	_, _ = fmt.Fprintf(h, "kvonce restore %d %x %d %d %016x %q %q", fsm.FeatureLevel, s.ClusterID(), s.Index(), s.Term(), s.Digest(), name, o.Token)
	// PauseConsumers changes the restored state, so it must also change the id.
	if o.PauseConsumers {
		_, _ = fmt.Fprint(h, " paused")
	}
	for _, p := range peers {
		_, _ = fmt.Fprintf(h, " %q %q", p.ID, p.RaftAddress)
	}
	copy(id[:], h.Sum(nil))
	return id
}

// requireNew rejects a directory that holds a node's data.
func requireNew(path string) error {
	for _, name := range []string{identityFile, raftDir} {
		_, err := os.Stat(filepath.Join(path, name))
		if err == nil {
			return fmt.Errorf("data directory %s already contains node data (%s); use a new directory", path, name)
		} else if !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("data directory: %w", err)
		}
	}
	return nil
}

// stateLoader returns a cluster's first state, and writes that state's archive into raftDir, the
// Raft directory that is being created. The second argument is the ID of the data directory.
type stateLoader func(raftDir string, directory ID) (*fsm.State, error)

// create writes a data directory that starts from the loaded state, so the log begins after that
// state's index. A failure leaves no data behind.
func (t Target) create(load stateLoader) (err error) {
	d := &Dir{path: t.Path}
	_, statErr := os.Stat(d.path)
	if err := durable.MkdirAll(d.path); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	if err := d.takeLock(); err != nil {
		return err
	}
	if err := requireNew(d.path); err != nil { // another process created the data directory first
		return errors.Join(err, d.Close())
	}
	if err = t.fill(d, load); err == nil {
		return d.Close()
	}
	for _, name := range []string{raftNew, raftDir, identityFile} {
		err = errors.Join(err, os.RemoveAll(filepath.Join(d.path, name)))
	}
	err = errors.Join(err, d.Close())
	if statErr != nil {
		err = errors.Join(err, os.Remove(filepath.Join(d.path, lockFile)), os.Remove(d.path))
	}
	return err
}

func (t Target) fill(d *Dir, load stateLoader) error {
	unfinished := filepath.Join(d.path, raftNew)
	// A crash may have left this directory behind.
	if err := cmp.Or(os.RemoveAll(unfinished), os.Mkdir(unfinished, 0o700)); err != nil {
		return err
	}
	var directory ID
	_, _ = rand.Read(directory[:]) // never fails
	s, err := load(unfinished, directory)
	if err != nil {
		return err
	}
	d.id = Identity{Format: levelFormat, FeatureLevel: s.Level(), ID: t.ID, ClusterName: s.ClusterName(), Cluster: ID(s.ClusterID()),
		Directory: directory}
	if t.LogStore != LogInBolt {
		d.id.Format = walFormat
	}
	if len(t.Peers) > 1 {
		d.id.AwaitedFounders = t.Peers
	}
	return d.createRaftDir(Members{t.ID: d.id.Directory}, func(_ raft.LogStore, stable raft.StableStore) error {
		if err := raftguard.NewVoteStore(stable).SetUint64([]byte("CurrentTerm"), s.Term()); err != nil {
			return err
		}
		if err := protection.NewKeeper(filepath.Join(unfinished, protectionFile)).Note(protection.Of(s)); err != nil {
			return err
		}
		return writeSnapshot(unfinished, s, configurationOf(t.Peers))
	})
}

// writeSnapshot writes a state into a Raft directory, as the first snapshot of a cluster with the
// given members.
func writeSnapshot(dir string, s *fsm.State, members raft.Configuration) error {
	if err := raftguard.PrepareSnapshotDir(dir); err != nil {
		return err
	}
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, keptSnapshots, replica.RaftLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		return err
	}
	_, inmem := raft.NewInmemTransport("") // used only to encode addresses
	sink, err := raftguard.NewCheckedSnapshots(store, dir).Create(raft.SnapshotVersionMax, s.Index(), s.Term(), members, 1, inmem)
	if err != nil {
		return err
	}
	if err := s.WriteLocalSnapshot(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
