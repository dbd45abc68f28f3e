package replica

import (
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Confirmations remember up to which entry each node has confirmed what was committed. A node keeps what it has confirmed, on its
// disk: one whose log ends before that runs on an older copy of its data folder, or on a disk that forgets. The zero value knows
// nothing.
type Confirmations struct {
	mu   sync.Mutex
	upTo map[string]uint64
}

// Note takes down that a node has all entries up to an index, which are committed.
func (c *Confirmations) Note(id string, index uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if index <= c.upTo[id] {
		return
	}
	if c.upTo == nil {
		c.upTo = map[string]uint64{}
	}
	c.upTo[id] = index
}

// Of returns what is known of a node.
func (c *Confirmations) Of(id string) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.upTo[id]
}

// Heard takes over what another node of the cluster knows, so that it isn't lost with that one.
func (c *Confirmations) Heard(list []*kvoncev1.PeerConfirmed) {
	for _, other := range list {
		c.Note(other.GetNodeId(), other.GetIndex())
	}
}

// List is what other nodes are told. Of nodes that were removed it says nothing: with each that is replaced it would grow, and none comes back.
func (c *Confirmations) List(members []raft.Server) (list []*kvoncev1.PeerConfirmed) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range members {
		if index := c.upTo[string(s.ID)]; index > 0 {
			list = append(list, &kvoncev1.PeerConfirmed{NodeId: string(s.ID), Index: index})
		}
	}
	return list
}
