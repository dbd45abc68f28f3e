package transport

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// AddressBook resolves node IDs to Raft addresses. It must be safe for concurrent use.
type AddressBook interface {
	// Of returns a node's candidate addresses, most likely first.
	Of(nodeID string) []string
	// Found records the address at which a node responded. Missed records that the node responded
	// at none of its addresses.
	Found(nodeID, addr string)
	Missed(nodeID string)
}

// tryAddresses tries a node's candidate addresses in order. Each attempt gets only a share of the
// remaining time, because an attempt to reach a dead host would otherwise use all of it.
func tryAddresses[T any](ctx context.Context, book AddressBook, id string, try func(ctx context.Context, addr string) (T, error)) (found T, err error) {
	all := book.Of(id)
	if len(all) == 0 {
		return found, fmt.Errorf("transport: no known address for node %s", id)
	}
	for i, addr := range all {
		part, cancel := splitDeadline(ctx, len(all)-i)
		got, failed := try(part, addr)
		cancel()
		if failed == nil {
			book.Found(id, addr)
			return got, nil
		}
		err = errors.Join(err, failed)
	}
	book.Missed(id)
	return found, err
}

// splitDeadline returns a context for one of several attempts that share a deadline.
func splitDeadline(ctx context.Context, attempts int) (context.Context, context.CancelFunc) {
	end, bounded := ctx.Deadline()
	if !bounded || attempts == 1 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Until(end)/time.Duration(attempts))
}

// checkNodeID rejects a peer with an unexpected ID. An empty id matches any node.
func checkNodeID(id string, remote *kvoncev1.PeerHello) error {
	if id != "" && remote.GetNodeId() != id {
		return fmt.Errorf("the address belongs to node %s, not %s", remote.GetNodeId(), id)
	}
	return nil
}

// ProbeNode is like Probe, but resolves a node ID with StreamOptions.AddressBook, which must be
// set.
func (l *StreamLayer) ProbeNode(ctx context.Context, id string) (*kvoncev1.PeerHello, error) {
	ctx, cancel := l.handshakeContext(ctx)
	defer cancel()
	return tryAddresses(ctx, l.options.AddressBook, id, func(ctx context.Context, addr string) (*kvoncev1.PeerHello, error) {
		h, err := l.Probe(ctx, addr)
		if err == nil {
			err = checkNodeID(id, h)
		}
		return h, err
	})
}
