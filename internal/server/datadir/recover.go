package datadir

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

const (
	recoveredDir = "recovered" // the successor's data directory, which is complete once it has an identity
	// This prefix plus the successor's id names the directory with the previous cluster's data.
	beforePrefix = "before-"
)

// Survivor is one node's copy of a cluster that has lost its quorum.
type Survivor struct {
	replica.Stored
	ID         string
	Successor  fsm.ID // the cluster that Recover created, or zero
	Alone      bool   // the node is the only voter, so there is nothing to recover
	Superseded bool   // another cluster has replaced this node's cluster

	messages archive.Store
}

// OtherAddresses returns the Raft addresses of the other members.
func (s *Survivor) OtherAddresses() (addresses []string) {
	for _, m := range s.Members {
		if address := replica.AddressOf(m); address != "" && string(m.ID) != s.ID {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// RecoverOptions control RecoverWith.
type RecoverOptions struct {
	// Confirmed performs the recovery: the node becomes the only member of a successor cluster, and
	// the old data is kept in a subdirectory. Nothing changes if the node is already the only
	// voter.
	Confirmed bool
	// PauseConsumers starts the successor with all consumers paused.
	PauseConsumers bool
	// Progress, if set, is called with a description of each long-running step.
	Progress func(step string)
}

func (o *RecoverOptions) report(format string, args ...any) {
	if o.Progress != nil {
		o.Progress(fmt.Sprintf(format, args...))
	}
}

// warnings returns a logger that reports warnings as progress, such as the repair of a filter.
func (o *RecoverOptions) warnings() *slog.Logger {
	return slog.New(slog.NewTextHandler(progressWriter{o}, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

type progressWriter struct{ *RecoverOptions }

// Write implements io.Writer.
func (w progressWriter) Write(line []byte) (int, error) {
	w.report("%s", bytes.TrimSpace(line))
	return len(line), nil
}

// Recover calls RecoverWith with only the Confirmed option set.
func Recover(dir, id string, confirmed bool) (*Survivor, error) {
	return RecoverWith(dir, id, RecoverOptions{Confirmed: confirmed})
}

// RecoverWith reads a data directory and, if o.Confirmed is set, recovers a cluster from it. An
// empty id matches any node.
func RecoverWith(dir, id string, o RecoverOptions) (*Survivor, error) {
	if _, err := os.Stat(filepath.Join(dir, identityFile)); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("data directory %s contains no node data: %w", dir, err)
	} else if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	d, err := Open(dir, id, "")
	if err != nil {
		return nil, err
	}
	s, err := d.survivor(&o)
	recovering := err == nil && o.Confirmed && !s.Alone
	if recovering {
		err = d.stageSuccessor(s, &o)
	}
	if err = errors.Join(ExplainCorruption(err), d.CloseStores()); err == nil && recovering {
		err = d.finishRecovery()
	}
	return s, errors.Join(err, d.Close())
}

// countedLog counts the entries that are read.
type countedLog struct {
	raft.LogStore
	read *progress.Counter
}

// GetLog implements raft.LogStore.
func (l countedLog) GetLog(index uint64, entry *raft.Log) error {
	l.read.Add(1)
	return l.LogStore.GetLog(index, entry)
}

// survivor reads the whole data directory. The caller must call CloseStores even after an error.
func (d *Dir) survivor(o *RecoverOptions) (*Survivor, error) {
	errNoState := fmt.Errorf("data directory %s contains no cluster state to recover", d.path)
	if !d.id.Bootstrapped { // opening the stores would create them
		return nil, errNoState
	}
	// The callback can ignore errors, because the failed read also returns them.
	stores, err := d.OpenStores("", slog.New(slog.DiscardHandler), func(error) {})
	if err == nil {
		stores.Archive, err = d.OpenArchive(archive.Options{Log: o.warnings()})
	}
	if err != nil {
		return nil, err
	}
	stores.Logs = countedLog{stores.Logs, progress.NewCounter(func(n uint64) { o.report("replaying the log: %d entries", n) })}
	stored, err := replica.ReadStored(stores)
	if err != nil {
		return nil, err
	}
	if !stored.State.Initialized() {
		return nil, errNoState
	}
	if err := o.verifyArchive(stores.Archive, stored.State); err != nil {
		return nil, err
	}
	s := &Survivor{Stored: *stored, ID: d.id.ID, Superseded: d.CheckSuperseded() != nil, messages: stores.Archive}
	s.Exclusion = cmp.Or(d.CheckExclusions(), s.Exclusion)
	voters := 0
	for _, m := range s.Members {
		if m.Suffrage == raft.Voter {
			voters++
			s.Alone = string(m.ID) == s.ID
		}
	}
	s.Alone = s.Alone && voters == 1 && s.Exclusion == nil // a node with an exclusion cannot simply be started
	return s, nil
}

// verifyArchive reads every archived message. The successor has no other copy, so corruption must
// be detected while the operator can still choose another surviving node.
func (o *RecoverOptions) verifyArchive(store archive.Store, s *fsm.State) error {
	extent := s.Inbox().Extent()
	checked := progress.NewCounter(func(n uint64) { o.report("verifying the message archive: %d of %d records", n, extent.Len()) })
	return store.Scrub(extent, func(records int) error {
		checked.Add(records)
		return nil
	})
}

// stageSuccessor creates the successor's data directory inside this one.
func (d *Dir) stageSuccessor(s *Survivor, o *RecoverOptions) error {
	t := Target{Path: filepath.Join(d.path, recoveredDir), ID: s.ID, LogStore: LogInBolt}
	if d.id.inWAL() {
		t.LogStore = LogInWAL
	}
	for _, m := range s.Members {
		if string(m.ID) == s.ID {
			t.Peers = []Peer{{s.ID, string(m.Address)}}
		}
	}
	// A removed node's log may end with its removal, but the state still has its address.
	if n, known := s.State.Node(s.ID); len(t.Peers) == 0 && s.Exclusion != nil && known && n.RaftAddress != "" {
		t.Peers = []Peer{{s.ID, n.RaftAddress}}
	}
	if len(t.Peers) == 0 {
		return fmt.Errorf("node %s was removed from its cluster; recover from another node", s.ID)
	}
	_, _ = rand.Read(s.Successor[:]) // never fails
	next := s.State.Copy()
	next.Restore(next.ClusterName(), s.Successor)
	if o.PauseConsumers {
		next.PauseConsumers()
	}
	return t.create(func(raftDir string, directory ID) (*fsm.State, error) {
		if records := next.Inbox().Extent().Len(); records > 0 {
			o.report("cloning the message archive: %d records", records)
		}
		return next, s.messages.CloneFor(raftDir, directory, replica.ArchiveState(next))
	})
}

// finishRecovery moves a staged directory into place, or removes that directory if it is
// incomplete. It can resume its work after a crash.
func (d *Dir) finishRecovery() error {
	staged := filepath.Join(d.path, recoveredDir)
	text, err := os.ReadFile(filepath.Join(staged, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return os.RemoveAll(staged)
	} else if err != nil {
		return err
	}
	var next Identity
	if err := json.Unmarshal(text, &next); err != nil {
		return fmt.Errorf("%s: %w", staged, err)
	}
	if unmoved, err := exists(filepath.Join(staged, raftDir)); err != nil {
		return err
	} else if unmoved {
		if err := d.setAside(fmt.Sprintf("%s%x", beforePrefix, next.Cluster)); err != nil {
			return err
		}
		if err := os.Rename(filepath.Join(staged, raftDir), d.raft()); err != nil {
			return err
		}
	}
	if err := durable.WriteFile(filepath.Join(d.path, identityFile), text); err != nil {
		return err
	}
	if err := os.RemoveAll(staged); err != nil {
		return err
	}
	return durable.SyncDir(d.path)
}

// setAside moves the previous cluster's data to a subdirectory, from which a node can be started.
func (d *Dir) setAside(name string) error {
	aside := filepath.Join(d.path, name)
	text, err := os.ReadFile(filepath.Join(d.path, identityFile))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(aside, 0o700); err != nil {
		return err
	}
	if err := durable.WriteFile(filepath.Join(aside, identityFile), text); err != nil {
		return err
	}
	// The Raft directory is missing if it was already moved before a crash.
	if err := os.Rename(d.raft(), filepath.Join(aside, raftDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return errors.Join(durable.SyncDir(aside), durable.SyncDir(d.path))
}
