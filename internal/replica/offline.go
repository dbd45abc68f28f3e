package replica

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// Stored is the cluster state as recorded on one node's disk.
type Stored struct {
	// State reflects every log entry, even entries that this node cannot confirm as committed.
	State *fsm.State
	// Index and Term identify the last entry.
	Index, Term uint64
	Members     []raft.Server
	// Exclusion is set if the node must stay out of its cluster. Its state may still be the best
	// surviving copy.
	Exclusion error
}

// ReadStored rebuilds the state from a node's snapshot and log, without contacting other nodes or
// writing to disk.
func ReadStored(s Stores) (*Stored, error) {
	var fatalErr error
	out := &Stored{}
	m := newMachine(slog.New(slog.DiscardHandler), func(uint64) error { return nil }, func(err error) {
		if _, ok := errors.AsType[*Exclusion](err); ok {
			out.Exclusion = err
		} else {
			fatalErr = errors.Join(fatalErr, err)
		}
	})
	m.useArchive(s, 0) // the archive is only read, so the archiver does not run
	if err := (&Replica{machine: m}).restoreNewest(s); err != nil {
		return nil, err
	}
	if list, err := s.Snapshots.List(); err != nil {
		return nil, fmt.Errorf("snapshots: %w", err)
	} else if len(list) > 0 {
		out.Index, out.Term, out.Members = list[0].Index, list[0].Term, list[0].Configuration.Servers
	}
	last, err := out.lastValidIndex(s.Logs)
	for err == nil && fatalErr == nil && out.Index < last {
		err = inbox.CatchArchiveError(func() error { return out.applyNext(m, s.Logs) })
	}
	out.State = m.state
	return out, errors.Join(err, fatalErr)
}

// lastValidIndex returns the index of the last log entry that is consistent with the newest
// snapshot. After a node receives a snapshot from the leader, its log may still hold conflicting
// entries, which have lower terms. These entries are ignored, because Raft truncates them when it
// next hears from a leader.
func (s *Stored) lastValidIndex(logs raft.LogStore) (uint64, error) {
	_, last, err := raftguard.Bounds(logs)
	if err != nil || last <= s.Index {
		return s.Index, err
	}
	var next raft.Log
	if err := logs.GetLog(s.Index+1, &next); err != nil {
		return 0, fmt.Errorf("log entry %d: %w", s.Index+1, err)
	}
	if next.Term < s.Term {
		return s.Index, nil
	}
	return last, nil
}

// applyNext applies the next entry.
func (s *Stored) applyNext(m *machine, logs raft.LogStore) error {
	var l raft.Log
	if err := logs.GetLog(s.Index+1, &l); err != nil {
		return fmt.Errorf("log entry %d: %w", s.Index+1, err)
	}
	switch l.Type {
	case raft.LogConfiguration:
		s.Members = raft.DecodeConfiguration(l.Data).Servers
	case raft.LogCommand:
		m.applyEntry(&l)
	}
	s.Index, s.Term = s.Index+1, l.Term
	return nil
}
