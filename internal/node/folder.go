package node

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/durable"
	"github.com/kvonce/kvonce/internal/replica"
)

// Names within a data folder.
const (
	lockFile       = "lock"
	identityFile   = "node.json"
	raftFolder     = "raft"
	raftNew        = "raft.new" // while it is made; renamed into place when complete
	membersFile    = "members.json"
	protectionFile = "protection"
	boltFile       = "raft.db"
	walFolder      = "wal"
)

// Formats of a data folder. Versions that don't know one refuse the folder.
const (
	firstFormat = 1
	// levelFormat is that of a folder whose cluster has risen, or was about to rise, to a feature level above the first.
	levelFormat = 2
	// walFormat is that of a folder with the log in files of its own. An older version would vote without its log.
	walFormat = 3
)

// identity is what a data folder says about itself, in node.json.
type identity struct {
	Format int `json:"format"`
	// FeatureLevel is the highest that the log of this folder has come to, if it is above the first.
	FeatureLevel uint64 `json:"feature_level,omitempty"`
	ID           string `json:"id"`
	ClusterName  string `json:"cluster_name"`
	// Folder is the incarnation of the folder: 128 random bits, drawn before the node answers anything.
	Folder hexID `json:"folder"`
	// Cluster is the incarnation of the cluster, once it is applied.
	Cluster hexID `json:"cluster,omitzero"`
	// Bootstrapped tells that the raft folder exists. When it doesn't any more, the disk has lost votes.
	Bootstrapped bool `json:"bootstrapped"`
	// AwaitedFounders lists the members of a restored cluster until this node has met them all.
	AwaitedFounders []Peer `json:"awaited_founders,omitempty"`
	// Supersedes lists the clusters that this one replaces, once it has committed an entry.
	Supersedes []hexID `json:"supersedes,omitempty"`
	// Contested lists the successors next to which this cluster was proven to have a quorum. Both
	// may have acknowledged writes, so only an operator can choose between them.
	Contested []hexID `json:"contested,omitempty"`
}

// founded reports whether the node may run Raft: it has its stores and knows the founders.
func (i *identity) founded() bool { return i.Bootstrapped && len(i.AwaitedFounders) == 0 }

// inWAL tells whether the log is in the folder wal, and not beside the votes.
func (i *identity) inWAL() bool { return i.Format >= walFormat }

// folder is an open data folder. It is locked as long as the process lives.
type folder struct {
	dir  string
	lock *flock.Flock

	mu sync.Mutex // guards id once raft runs
	id identity
}

// openFolder locks the folder and reads its identity, or makes one in an empty folder. An empty id or name is that of the folder.
func openFolder(dir, id, clusterName string) (*folder, error) {
	if err := durable.MkdirAll(dir); err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	f := &folder{dir: dir, lock: flock.New(filepath.Join(dir, lockFile))}
	if err := f.takeLock(); err != nil {
		return nil, err
	}
	err := durable.SyncTree(dir) // the last process may have exited between a rename and its sync
	if err == nil {
		err = f.finishRecovery()
	}
	if err == nil {
		err = f.readIdentity(id, clusterName)
	}
	if err == nil {
		err = f.checkRaftFolder()
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// takeLock fails at once, and says who has the folder.
func (f *folder) takeLock() error {
	got, err := f.lock.TryLock()
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	name := filepath.Join(f.dir, lockFile)
	if !got {
		owner, _ := os.ReadFile(name) // only for the message
		return fmt.Errorf("data folder %s in use by another process (pid %s)", f.dir, strings.TrimSpace(string(owner)))
	}
	return os.WriteFile(name, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o600)
}

func (f *folder) readIdentity(id, clusterName string) error {
	b, err := os.ReadFile(filepath.Join(f.dir, identityFile))
	if errors.Is(err, os.ErrNotExist) {
		return f.newIdentity(id, clusterName)
	} else if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return f.parseIdentity(b, id, clusterName)
}

// parseIdentity decodes node.json and checks that this node and version may use the directory.
func (f *folder) parseIdentity(b []byte, id, clusterName string) error {
	if err := json.Unmarshal(b, &f.id); err != nil || f.id.Format < firstFormat {
		return replica.Unfit("data folder %s: %s is damaged (%v); %s", f.dir, identityFile, err, replica.WayOut)
	}
	switch {
	case f.id.Format > walFormat:
		return replica.Unfit("data folder %s has format %d, this version of kvnode knows %d: start the newer version that wrote it", f.dir, f.id.Format, walFormat)
	case f.id.FeatureLevel > fsm.FeatureLevel:
		return replica.Unfit("data folder %s: %w", f.dir, errLevel(f.id.FeatureLevel))
	case id != "" && f.id.ID != id:
		return replica.Unfit("data folder %s belongs to node %s, this is %s", f.dir, f.id.ID, id)
	case clusterName != "" && f.id.ClusterName != clusterName:
		return replica.Unfit("data folder %s belongs to cluster %q, this is %q", f.dir, f.id.ClusterName, clusterName)
	}
	return nil
}

func (f *folder) newIdentity(id, clusterName string) error {
	if _, err := os.Stat(f.raft()); err == nil {
		return replica.Unfit("data folder %s has a raft folder but no %s: it isn't complete; %s", f.dir, identityFile, replica.WayOut)
	}
	f.id = identity{Format: firstFormat, ID: id, ClusterName: clusterName}
	_, _ = rand.Read(f.id.Folder[:]) // never fails
	return f.save()
}

// checkRaftFolder removes what a crash left of making the raft folder, and refuses a folder that has lost it.
func (f *folder) checkRaftFolder() error {
	if err := os.RemoveAll(filepath.Join(f.dir, raftNew)); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	_, err := os.Stat(f.raft())
	switch {
	case err == nil && !f.id.Bootstrapped: // a crash came between the rename and this mark
		f.id.Bootstrapped = true
		return f.save()
	case errors.Is(err, os.ErrNotExist) && f.id.Bootstrapped:
		return replica.Unfit("data folder %s has lost its raft folder, and with it the votes of node %s: it must not vote again; remove the node and add it again under a new id", f.dir, f.id.ID)
	case err != nil && !errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("data folder: %w", err)
	}
	return nil
}

func (f *folder) raft() string { return filepath.Join(f.dir, raftFolder) }

// setCluster writes the incarnation of the cluster into the folder. Another one than before is another cluster.
func (f *folder) setCluster(c fsm.Incarnation) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.id.Cluster == hexID(c) {
		return nil
	}
	if f.id.Cluster != (hexID{}) {
		return replica.Unfit("data folder %s belongs to cluster %x, the log says %x", f.dir, f.id.Cluster, c)
	}
	return f.update(func(id *identity) { id.Cluster = hexID(c) })
}

// setSupersedes records that this cluster has committed an entry in place of its predecessors.
func (f *folder) setSupersedes(predecessors []fsm.Replaced) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(predecessors) == 0 || len(f.id.Supersedes) > 0 {
		return nil
	}
	return f.update(func(id *identity) {
		for _, p := range predecessors {
			id.Supersedes = append(id.Supersedes, hexID(p.Cluster))
		}
	})
}

func (f *folder) addContested(successor hexID) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.update(func(id *identity) { id.Contested = append(id.Contested, successor) })
}

// setFounders stores the directory ids of a restored cluster's members. They count only once
// node.json no longer awaits them, so a crash in between repeats the meeting.
func (f *folder) setFounders(m members) error {
	if err := m.write(f.raft()); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.update(func(id *identity) { id.AwaitedFounders = nil })
}

// setLevel marks the folder, so that no version opens it that doesn't know the feature level.
func (f *folder) setLevel(level uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if level <= f.id.FeatureLevel {
		return nil
	}
	return f.update(func(id *identity) { id.Format, id.FeatureLevel = max(id.Format, levelFormat), level })
}

// setWAL notes where the log is from now on.
func (f *folder) setWAL(in bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	format := firstFormat
	switch {
	case in == f.id.inWAL():
		return nil
	case in:
		format = walFormat
	case f.id.FeatureLevel > 1:
		format = levelFormat
	}
	return f.update(func(id *identity) { id.Format = format })
}

// identity returns what the folder says about itself now.
func (f *folder) identity() identity {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.id
}

// update changes the identity on disk and in memory, or not in memory, so that a retry saves it.
// The caller holds the lock.
func (f *folder) update(change func(*identity)) error {
	previous := f.id
	change(&f.id)
	err := f.save()
	if err != nil {
		f.id = previous
	}
	return err
}

func (f *folder) save() error {
	b, err := json.MarshalIndent(&f.id, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(f.dir, identityFile), append(b, '\n'))
}

// Close gives the folder free.
func (f *folder) Close() error { return f.lock.Unlock() }

// requireData refuses a folder in which a cluster was born and that has neither a log nor a snapshot any more. Only a node that joins
// begins with nothing.
func (f *folder) requireData(s replica.Stores) error {
	list, err := s.Snapshots.List()
	if err != nil || len(list) > 0 || f.identity().Cluster == (hexID{}) {
		return err
	}
	first, err := s.Logs.FirstIndex()
	if err == nil && first == 0 {
		err = replica.Unfit("data folder %s has lost its snapshots, and its log begins after them: %s", f.dir, replica.WayOut)
	}
	return err
}

// members maps the ids of the initial cluster to the folder incarnations seen at bootstrap.
type members map[string]hexID

func (m members) write(raftDir string) error {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(raftDir, membersFile), b)
}

func (f *folder) readMembers() (members, error) {
	b, err := os.ReadFile(filepath.Join(f.raft(), membersFile))
	if err != nil {
		return nil, replica.Unfit("data folder: %w", err)
	}
	m := members{}
	if err := json.Unmarshal(b, &m); err != nil {
		return nil, replica.Unfit("data folder: %s is damaged: %w", membersFile, err)
	}
	return m, nil
}

// makeRaft makes the raft folder beside its place, with the log and votes that fill writes, and renames it when it is complete and on disk.
func (f *folder) makeRaft(m members, fill func(raft.LogStore, raft.StableStore) error) error {
	dir := filepath.Join(f.dir, raftNew)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if err := m.write(dir); err != nil {
		return err
	}
	if err := createStores(dir, f.id.inWAL(), fill); err != nil {
		return err
	}
	if err := durable.SyncDir(dir); err != nil {
		return err
	}
	if err := os.Rename(dir, f.raft()); err != nil {
		return err
	}
	f.id.Bootstrapped = true
	return errors.Join(durable.SyncDir(f.dir), f.save())
}
