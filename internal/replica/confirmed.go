package replica

import (
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Confirmations tracks the highest committed index that each node is known to have on disk. A
// healthy node never loses such entries. If a node's log ends before that index, the node is
// running on an old copy of its data directory, or on a disk that loses writes. The zero value is
// ready to use.
type Confirmations struct {
	mu   sync.Mutex
	upTo map[string]uint64
}

// Note records that a node has all entries up to index, and that they are committed.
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

// Of returns the highest index that a node has confirmed, or 0.
func (c *Confirmations) Of(id string) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.upTo[id]
}

// Heard merges in the confirmations that another node has collected, so that they survive the loss
// of that node.
func (c *Confirmations) Heard(list []*kvoncev1.PeerConfirmed) {
	for _, other := range list {
		c.Note(other.GetNodeId(), other.GetIndex())
	}
}

// List returns the confirmations of the given members, to be sent to other nodes. It omits removed
// nodes, because they never return and would make the list grow with every replacement.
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
