package replica

import (
	"context"
	"fmt"
	"io"
	"maps"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

// Directories pins each node ID to one data directory ID, so that a node that lost its disk cannot
// rejoin as the same member. The zero value has no pins.
//
// Raft acts on a configuration as soon as the configuration is in the log, even before it is
// applied. The pins are therefore read from the log too, and a member's node record always precedes
// its promotion to voter. See internal/server/cluster/DESIGN.md.
type Directories struct {
	// Changed, if not nil, is called after pins are added and before Raft continues.
	Changed func()

	mu       sync.Mutex
	founders map[string]fsm.ID
	recorded map[string]pin
	newest   uint64 // no pin has a higher index
}

type pin struct {
	directory fsm.ID
	index     uint64 // log index of the record; 0 if it came from a snapshot
}

// AddFounder pins the directory ID of a member of the cluster's first configuration.
func (d *Directories) AddFounder(id string, directory fsm.ID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.founders == nil {
		d.founders = map[string]fsm.ID{}
	}
	d.founders[id] = directory
}

// Of returns the directory id to which a node id is pinned.
func (d *Directories) Of(id string) (fsm.ID, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if directory, ok := d.founders[id]; ok {
		return directory, true
	}
	p, ok := d.recorded[id]
	return p.directory, ok
}

// load reads the pins in the restored snapshot and in the log after it.
func (d *Directories) load(snapshot *fsm.State, logs raft.LogStore, snapshotIndex, last uint64) error {
	d.restored(snapshot)
	for index := snapshotIndex + 1; index <= last; index++ {
		var entry raft.Log
		if err := logs.GetLog(index, &entry); err != nil {
			return fmt.Errorf("log entry %d: %w", index, err)
		}
		d.stored(&entry)
	}
	return nil
}

// restored updates the pins after a snapshot is restored. The node records in the snapshot replace
// the pins that came from the log entries that the snapshot covers.
func (d *Directories) restored(s *fsm.State) {
	d.mu.Lock()
	if d.recorded == nil {
		d.recorded = map[string]pin{}
	}
	maps.DeleteFunc(d.recorded, func(_ string, p pin) bool { return p.index <= s.Index() })
	s.EachNode(func(n *fsm.Node) bool {
		d.recorded[n.ID] = pin{directory: n.DirectoryID}
		return true
	})
	d.mu.Unlock()
	d.changed()
}

// stored updates the pins for an entry that is appended to the log. As in the state machine, the
// first record for an ID wins.
func (d *Directories) stored(entry *raft.Log) {
	var records []fsm.Node
	if entry.Type == raft.LogCommand {
		records = fsm.NodeRecords(entry.Data)
	}
	d.mu.Lock()
	if entry.Index <= d.newest { // a new leader overwrote entries that were never committed
		maps.DeleteFunc(d.recorded, func(_ string, p pin) bool { return p.index >= entry.Index })
	}
	for _, n := range records {
		if _, pinned := d.recorded[n.ID]; !pinned {
			d.recorded[n.ID], d.newest = pin{n.DirectoryID, entry.Index}, entry.Index
		}
	}
	d.mu.Unlock()
	if len(records) > 0 {
		d.changed()
	}
}

func (d *Directories) changed() {
	if d.Changed != nil {
		d.Changed()
	}
}

// pinningMachine updates the directory pins when a snapshot is installed, before Raft adopts the
// snapshot's configuration.
type pinningMachine struct {
	*machine
	directories *Directories
}

// Restore implements raft.FSM.
func (m pinningMachine) Restore(r io.ReadCloser) error {
	if err := m.machine.Restore(r); err != nil {
		return err
	}
	m.directories.restored(m.View())
	return nil
}

// loadDirectories must run before Raft starts.
func (r *Replica) loadDirectories(logs raft.LogStore, last uint64) error {
	snapshot, err := r.NewestSnapshot()
	if err != nil {
		return fmt.Errorf("snapshots: %w", err)
	}
	return r.config.Directories.load(r.View(), logs, snapshot, last)
}

// recordFounders commits a node record for each founding member that has not contacted any leader
// yet. Members that join later have no other way to learn the directory ID of such a founding
// member.
func (r *Replica) recordFounders(ctx context.Context) error {
	for _, s := range r.Members().Servers {
		id := string(s.ID)
		directory, pinned := r.config.Directories.Of(id)
		if _, recorded := r.View().Node(id); recorded || !pinned {
			continue
		}
		r.lead.proposeAndWait(ctx, fsm.Item{Kind: fsm.ItemNode, Node: fsm.Node{ID: id, DirectoryID: directory}})
		if _, recorded := r.View().Node(id); !recorded {
			return fmt.Errorf("the data directory id of %s is not committed yet; try again", id)
		}
	}
	return nil
}
