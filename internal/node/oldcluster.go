package node

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport"
)

// knownAddresses returns the Raft addresses in a backup's state and in a new member list.
func knownAddresses(s *fsm.State, peers []Peer) []string {
	set := map[string]bool{}
	s.EachNode(func(n *fsm.Node) bool {
		set[n.RaftAddress] = true
		return true
	})
	for _, p := range peers {
		set[p.RaftAddress] = true
	}
	delete(set, "")
	return slices.Sorted(maps.Keys(set))
}

// OldNodes describes the nodes that still run under the restored cluster's name but belong to
// another cluster. It probes the Raft addresses in the backup and in the new member list.
func (r *Restored) OldNodes(ctx context.Context) []string {
	if len(r.Replaced()) == 0 { // a copy under another name may run next to the original
		return nil
	}
	return findOldNodes(ctx, r.addresses, r.ClusterName(), r.Incarnation())
}

// OldNodes describes the other members of the survivor's cluster that still run.
func (s *Survivor) OldNodes(ctx context.Context) []string {
	var addresses []string
	for _, m := range s.Members {
		if address := replica.AddressOf(m); address != "" && string(m.ID) != s.ID {
			addresses = append(addresses, address)
		}
	}
	return findOldNodes(ctx, addresses, s.State.ClusterName(), s.Successor)
}

func findOldNodes(ctx context.Context, addresses []string, name string, successor fsm.Incarnation) []string {
	ctx, cancel := context.WithTimeout(ctx, consultTimeout)
	defer cancel()
	found := make([]string, len(addresses))
	var wg sync.WaitGroup
	for i, address := range addresses {
		wg.Go(func() { found[i] = oldNodeAt(ctx, address, name, successor) })
	}
	wg.Wait()
	return slices.DeleteFunc(found, func(s string) bool { return s == "" })
}

func oldNodeAt(ctx context.Context, address, name string, successor fsm.Incarnation) string {
	connected := false
	connect := func(ctx context.Context, _ string, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
		c, err := dial(ctx)
		connected = err == nil
		return c, err
	}
	prober := transport.NewStreamLayer(nil, "", newPeers(&Config{}, identity{}), transport.StreamOptions{Connect: connect})
	h, err := prober.Probe(ctx, address)
	cluster := hexIDOf(h.GetClusterIncarnation())
	switch {
	case err != nil && connected:
		return fmt.Sprintf("a process at %s (not identified; it may be a node that requires TLS)", address)
	case h.GetClusterName() == name && cluster != hexID{} && cluster != hexID(successor):
		return fmt.Sprintf("node %s of cluster %x at %s", h.GetNodeId(), cluster, address)
	}
	return ""
}
