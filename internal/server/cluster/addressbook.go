package cluster

import (
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// addressBook tracks the Raft addresses of other nodes. It implements transport.AddressBook. It
// uses these sources, in order of precedence:
//   - The address at which the node last responded.
//   - The address that the node advertises.
//   - The membership in the Raft log.
//   - The addresses that other peers report.
//   - The --initial-cluster flag, which may be long out of date.
type addressBook struct {
	listed  []datadir.Peer
	members func() []raft.Server

	mu         sync.Mutex
	found      map[string]string // where each node last responded
	advertised map[string]string // the address that each node advertises for itself
	reported   map[string]string // addresses that other peers reported
}

func newAddressBook(self, address string, listed []datadir.Peer, members func() []raft.Server) *addressBook {
	return &addressBook{listed: listed, members: members, found: map[string]string{},
		advertised: map[string]string{self: address}, reported: map[string]string{}}
}

// Of implements transport.AddressBook.
func (b *addressBook) Of(id string) (list []string) {
	add := func(address string) {
		// Port 0 cannot be dialed.
		if address != "" && !strings.HasSuffix(address, ":0") && !slices.Contains(list, address) {
			list = append(list, address)
		}
	}
	b.mu.Lock()
	add(b.found[id])
	add(b.advertised[id])
	reported := b.reported[id]
	b.mu.Unlock()
	for _, s := range b.members() {
		if string(s.ID) == id {
			add(string(s.Address))
		}
	}
	add(reported)
	for _, peer := range b.listed {
		if peer.ID == id {
			add(peer.RaftAddress)
		}
	}
	return list
}

// Found implements transport.AddressBook.
func (b *addressBook) Found(id, address string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.found[id] = address
}

// Missed implements transport.AddressBook.
func (b *addressBook) Missed(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.found, id)
}

// learn records the addresses in a peer's hello message. If the peer advertises a new address,
// learn drops the address at which the peer last responded.
func (b *addressBook) learn(h *kvoncev1.PeerHello) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, a := range h.GetAddresses() {
		if a.GetNodeId() != h.GetNodeId() {
			b.reported[a.GetNodeId()] = a.GetRaftAddress()
		}
	}
	if own := ownAddress(h); own != "" && own != b.advertised[h.GetNodeId()] {
		b.advertised[h.GetNodeId()] = own
		delete(b.found, h.GetNodeId())
	}
}

// verified lists the addresses at which members have responded.
func (b *addressBook) verified(members []raft.Server) (list []*kvoncev1.PeerAddress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range members {
		if address, ok := b.found[string(s.ID)]; ok {
			list = append(list, &kvoncev1.PeerAddress{NodeId: string(s.ID), RaftAddress: address})
		}
	}
	return list
}

// ownAddress returns the Raft address that a node advertises.
func ownAddress(h *kvoncev1.PeerHello) string {
	for _, a := range h.GetAddresses() {
		if a.GetNodeId() == h.GetNodeId() {
			return a.GetRaftAddress()
		}
	}
	return ""
}

// byID makes the Raft transport dial nodes by id. The stream layer resolves the id to an address.
type byID struct{}

// ServerAddr implements raft.ServerAddressProvider.
func (byID) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}
