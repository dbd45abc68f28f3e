//go:build linux

package cluster

import (
	"net/netip"
	"strings"
)

// portStep is how much a node's port numbers increase with each call to Node.Move.
const portStep = 1000

// Move describes a change of a node's addresses. The Raft port always changes, and the host stays
// the same.
type Move struct {
	// Clients specifies that the client port changes too.
	Clients bool
	// WithoutPeers starts the node without the current addresses of its peers, so the node knows
	// only the addresses that it last stored.
	WithoutPeers bool
	// WrongAddress makes the node advertise a Raft address on which nothing listens.
	WrongAddress bool
}

// placement holds a node's latest Move and the offsets of its ports from their initial values.
type placement struct {
	Move
	raft, client uint16
}

// Move changes the addresses that the node uses from its next start onward. The node must not be
// running. With the Loopback backend, connections from other nodes to the new addresses bypass all
// network faults.
func (n *Node) Move(m Move) {
	to := placement{Move: m, raft: n.placement.Load().raft + portStep, client: n.placement.Load().client}
	if m.Clients {
		to.client += portStep
	}
	n.placement.Store(&to)
	n.proxy.Lead(n.ClientAddress())
}

// RaftAddress returns the host:port of the node's Raft listener.
func (n *Node) RaftAddress() string { return shiftPort(n.Node.RaftAddress(), n.placement.Load().raft) }

// ClientAddress returns the host:port of the node's client service.
func (n *Node) ClientAddress() string {
	return shiftPort(n.Node.ClientAddress(), n.placement.Load().client)
}

func shiftPort(address string, by uint16) string {
	a := netip.MustParseAddrPort(address)
	return netip.AddrPortFrom(a.Addr(), a.Port()+by).String()
}

// withAddresses updates the address flags in args to the current addresses of the node and its
// peers, and returns the updated list.
func (n *Node) withAddresses(args []string) (list []string) {
	current := n.placement.Load()
	for _, arg := range args {
		switch name, _, _ := strings.Cut(arg, "="); {
		case name == "--initial-cluster" && current.WithoutPeers:
		case name == "--initial-cluster":
			list = append(list, n.BootstrapFlag())
		case name == "--listen-client":
			list = append(list, name+"="+n.ClientAddress())
		case name == "--listen-raft":
			list = append(list, name+"="+n.RaftAddress())
		default:
			list = append(list, arg)
		}
	}
	switch {
	case current.WrongAddress:
		list = append(list, "--advertise-raft="+shiftPort(n.RaftAddress(), 1))
	case current.raft > 0: // Without this flag, the node would advertise its previous address.
		list = append(list, "--advertise-raft="+n.RaftAddress())
	}
	return list
}
