package node

import (
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// places knows at which raft addresses other nodes may be. It implements transport.Places. What a node says of itself, and where it has
// answered, counts more than the membership in the log, and that more than what others say and what --initial-cluster says, which may be years old.
type places struct {
	listed  []Peer
	members func() []raft.Server

	mu    sync.Mutex
	found map[string]string // where they have answered
	said  map[string]string // what they said of themselves
	told  map[string]string // what others said of them
}

func newPlaces(self, address string, listed []Peer, members func() []raft.Server) *places {
	return &places{listed: listed, members: members, found: map[string]string{}, said: map[string]string{self: address}, told: map[string]string{}}
}

// Of implements transport.Places.
func (p *places) Of(id string) (list []string) {
	add := func(address string) {
		if address != "" && !strings.HasSuffix(address, ":0") && !slices.Contains(list, address) { // nobody is at port 0
			list = append(list, address)
		}
	}
	p.mu.Lock()
	add(p.found[id])
	add(p.said[id])
	told := p.told[id]
	p.mu.Unlock()
	for _, s := range p.members() {
		if string(s.ID) == id {
			add(string(s.Address))
		}
	}
	add(told)
	for _, peer := range p.listed {
		if peer.ID == id {
			add(peer.RaftAddress)
		}
	}
	return list
}

// Found implements transport.Places.
func (p *places) Found(id, address string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.found[id] = address
}

// Missed implements transport.Places.
func (p *places) Missed(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.found, id)
}

// heard takes down what a node says in its hello. When it is somewhere else than before, it needn't be sought where it was.
func (p *places) heard(h *kvoncev1.PeerHello) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range h.GetAddresses() {
		if a.GetNodeId() != h.GetNodeId() {
			p.told[a.GetNodeId()] = a.GetRaftAddress()
		}
	}
	if own := ownAddress(h); own != "" && own != p.said[h.GetNodeId()] {
		p.said[h.GetNodeId()] = own
		delete(p.found, h.GetNodeId())
	}
}

// tell lists where members are that this node has found.
func (p *places) tell(members []raft.Server) (list []*kvoncev1.PeerAddress) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range members {
		if address, ok := p.found[string(s.ID)]; ok {
			list = append(list, &kvoncev1.PeerAddress{NodeId: string(s.ID), RaftAddress: address})
		}
	}
	return list
}

// ownAddress returns the raft address that a node gives for itself. Nodes of the first release give it only as one of their initial cluster.
func ownAddress(h *kvoncev1.PeerHello) string {
	for _, a := range slices.Concat(h.GetAddresses(), h.GetInitialCluster()) {
		if a.GetNodeId() == h.GetNodeId() {
			return a.GetRaftAddress()
		}
	}
	return ""
}

// byID has raft's transport dial nodes by their ids, which the stream layer then finds.
type byID struct{}

// ServerAddr implements raft.ServerAddressProvider.
func (byID) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}
