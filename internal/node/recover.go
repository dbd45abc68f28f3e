package node

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/durable"
	"github.com/kvonce/kvonce/internal/replica"
)

// Names within a data folder that is being recovered.
const (
	recoveredFolder = "recovered" // the data folder of the next cluster; complete when it has an identity
	beforeFolder    = "before-"   // that of the cluster before, with the id of the one that took its place
)

// Survivor is what a node has of a cluster that lost its majority.
type Survivor struct {
	replica.Stored
	ID string
	// Successor is the cluster that was made; zero for none.
	Successor fsm.Incarnation
	// Alone tells that the node is the only voter, so that there is nothing to recover.
	Alone bool
	// Superseded reports that another cluster has already replaced that of the node.
	Superseded bool
}

// Recover reads what the node of a data folder has. If it is confirmed, and the node isn't alone, it also makes the node the first and only one of a
// new cluster with that state, which takes the place of the old one. The data of before stay in a folder below. An empty id is that of the folder.
func Recover(dir, id string, confirmed bool) (*Survivor, error) {
	if _, err := os.Stat(filepath.Join(dir, identityFile)); err != nil {
		return nil, fmt.Errorf("data folder %s has no data of a node: %w", dir, err)
	}
	f, err := openFolder(dir, id, "")
	if err != nil {
		return nil, err
	}
	s, err := f.survivor()
	if err == nil && confirmed && !s.Alone {
		if err = f.makeNext(s); err == nil {
			err = f.finishRecovery()
		}
	}
	return s, errors.Join(err, f.Close())
}

// survivor reads the whole folder.
func (f *folder) survivor() (*Survivor, error) {
	nothing := fmt.Errorf("data folder %s has nothing of a cluster yet", f.dir)
	if !f.id.Bootstrapped { // to open stores would make them
		return nil, nothing
	}
	r := &running{Node: &Node{log: slog.New(slog.DiscardHandler)}, dir: f}
	stores, err := r.openStores()
	if err != nil {
		return nil, errors.Join(err, r.close())
	}
	stored, err := replica.ReadStored(stores)
	if err := errors.Join(err, r.close()); err != nil {
		return nil, err
	}
	if !stored.State.Born() {
		return nil, nothing
	}
	s := &Survivor{Stored: *stored, ID: f.id.ID, Superseded: f.checkSuperseded() != nil}
	voters := 0
	for _, m := range s.Members {
		if m.Suffrage == raft.Voter {
			voters++
			s.Alone = string(m.ID) == s.ID
		}
	}
	s.Alone = s.Alone && voters == 1
	return s, nil
}

// makeNext makes the data folder of the first node of another cluster, beside that of before.
func (f *folder) makeNext(s *Survivor) error {
	c := &Config{ID: s.ID, LogStore: LogInBolt}
	if f.id.inWAL() {
		c.LogStore = LogInWAL
	}
	for _, m := range s.Members {
		if string(m.ID) == s.ID {
			c.InitialCluster = []Peer{{s.ID, string(m.Address)}}
		}
	}
	if len(c.InitialCluster) == 0 {
		return fmt.Errorf("node %s isn't a member of its cluster any more: take another one", s.ID)
	}
	_, _ = rand.Read(s.Successor[:]) // never fails
	next := s.State.Copy()
	next.Restore(next.ClusterName(), s.Successor)
	made := filepath.Join(f.dir, recoveredFolder)
	into := &folder{dir: made, lock: flock.New(filepath.Join(made, lockFile))}
	return into.restore(next, c)
}

// finishRecovery puts what a recovery has made into its place. After a crash it goes on where that came, or removes what wasn't complete.
func (f *folder) finishRecovery() error {
	made := filepath.Join(f.dir, recoveredFolder)
	text, err := os.ReadFile(filepath.Join(made, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return os.RemoveAll(made)
	} else if err != nil {
		return err
	}
	var next identity
	if err := json.Unmarshal(text, &next); err != nil {
		return fmt.Errorf("%s: %w", made, err)
	}
	if _, err := os.Stat(filepath.Join(made, raftFolder)); err == nil {
		if err := f.setAside(fmt.Sprintf("%s%x", beforeFolder, next.Cluster)); err != nil {
			return err
		}
		if err := os.Rename(filepath.Join(made, raftFolder), f.raft()); err != nil {
			return err
		}
	}
	if err := durable.WriteFile(filepath.Join(f.dir, identityFile), text); err != nil {
		return err
	}
	if err := os.RemoveAll(made); err != nil {
		return err
	}
	return durable.SyncDir(f.dir)
}

// setAside moves the data of the cluster before into a folder of their own, with which that node could be started again.
func (f *folder) setAside(name string) error {
	aside := filepath.Join(f.dir, name)
	text, err := os.ReadFile(filepath.Join(f.dir, identityFile))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(aside, 0o700); err != nil {
		return err
	}
	if err := durable.WriteFile(filepath.Join(aside, identityFile), text); err != nil {
		return err
	}
	if err := os.Rename(f.raft(), filepath.Join(aside, raftFolder)); err != nil && !errors.Is(err, fs.ErrNotExist) { // moved before a crash
		return err
	}
	return errors.Join(durable.SyncDir(aside), durable.SyncDir(f.dir))
}
