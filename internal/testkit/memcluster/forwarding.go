package memcluster

import (
	"context"
	"slices"

	"github.com/kvonce/kvonce/internal/wire/forwarding"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// forwarder adds the Forwarding service to the remotes of one node, which runs until alive is done.
type forwarder struct {
	*remotes
	alive context.Context
}

// OpenForwarding implements service.Remotes. The stream breaks when either node crashes.
func (f forwarder) OpenForwarding(ctx context.Context, id string) (forwarding.Stream, error) {
	_, s, err := f.at(id, "")
	if err != nil {
		return nil, err
	}
	f.c.mu.Lock()
	target := f.c.Nodes[slices.IndexFunc(f.c.Nodes, func(m *Node) bool { return m.ID == id })].alive
	f.c.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(f.alive, cancel)
	context.AfterFunc(target, cancel)
	requests, responses := make(chan *kvoncev1.CallFrame), make(chan *kvoncev1.CallFrame)
	go func() {
		defer cancel()
		_ = s.ServeForwarded(ctx, pipe{ctx, requests, responses}) // the follower sees the stream end
	}()
	return pipe{ctx, responses, requests}, nil
}

// Change implements service.Remotes.
func (f forwarder) Change(ctx context.Context, id string, m *kvoncev1.ClusterChange) (*kvoncev1.ClusterChangeResponse, error) {
	k, s, err := f.at(id, "")
	if err != nil {
		return nil, err
	}
	cluster := k.View().ClusterID()
	m.Incarnation = cluster[:]
	return s.Peer().(kvoncev1.ForwardingServer).Change(ctx, m)
}

// pipe is one end of an in-memory stream.
type pipe struct {
	ctx     context.Context
	in, out chan *kvoncev1.CallFrame
}

// Send implements forwarding.Stream.
func (p pipe) Send(frame *kvoncev1.CallFrame) error {
	select {
	case p.out <- frame:
		return nil
	case <-p.ctx.Done():
		return p.ctx.Err()
	}
}

// Recv implements forwarding.Stream.
func (p pipe) Recv() (*kvoncev1.CallFrame, error) {
	select {
	case frame := <-p.in:
		return frame, nil
	case <-p.ctx.Done():
		return nil, p.ctx.Err()
	}
}
