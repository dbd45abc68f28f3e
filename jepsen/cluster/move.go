//go:build linux

package cluster

import (
	"net/netip"
	"strings"
)

// apart is how far the ports are from each other that a node has one after the other.
const apart = 1000

// Move says how a node comes back elsewhere: at another port of its host for raft, and what else is set.
type Move struct {
	// Clients have to look for it at another port too.
	Clients bool
	// Untold keeps from it where the others are now: it knows what it was last told.
	Untold bool
	// Astray has it advertise an address at which nobody is.
	Astray bool
}

// place is where a node is, by how far its ports are from the first ones.
type place struct {
	Move
	raft, client uint16
}

// Move has the node be elsewhere from its next start on; it mustn't run. With Loopback, nodes reach it there past all faults of the network.
func (n *Node) Move(m Move) {
	to := place{Move: m, raft: n.place.Load().raft + apart, client: n.place.Load().client}
	if m.Clients {
		to.client += apart
	}
	n.place.Store(&to)
	n.proxy.Lead(n.ClientAddress())
}

// RaftAddress returns host:port of the raft port.
func (n *Node) RaftAddress() string { return shifted(n.Node.RaftAddress(), n.place.Load().raft) }

// ClientAddress returns host:port of the client service.
func (n *Node) ClientAddress() string { return shifted(n.Node.ClientAddress(), n.place.Load().client) }

func shifted(address string, by uint16) string {
	a := netip.MustParseAddrPort(address)
	return netip.AddrPortFrom(a.Addr(), a.Port()+by).String()
}

// placed returns the arguments of the node with those that say where it and the others are.
func (n *Node) placed(args []string) (list []string) {
	now := n.place.Load()
	for _, arg := range args {
		switch name, _, _ := strings.Cut(arg, "="); {
		case name == "--initial-cluster" && now.Untold:
		case name == "--initial-cluster":
			list = append(list, n.membership())
		case name == "--listen-client":
			list = append(list, name+"="+n.ClientAddress())
		case name == "--listen-raft":
			list = append(list, name+"="+n.RaftAddress())
		default:
			list = append(list, arg)
		}
	}
	switch {
	case now.Astray:
		list = append(list, "--advertise-raft="+shifted(n.RaftAddress(), 1))
	case now.raft > 0: // or it would advertise what it did last time
		list = append(list, "--advertise-raft="+n.RaftAddress())
	}
	return list
}
