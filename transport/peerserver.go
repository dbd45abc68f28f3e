package transport

import (
	"context"
	"net"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/internal/wire/multiplex"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// peerListener is a listener for the connections of one purpose (Raft traffic or peer calls) that
// have completed their handshake. It is closed when its stream layer is closed.
type peerListener struct {
	addr  net.Addr
	conns chan net.Conn
	open  context.Context
	close context.CancelFunc
}

func newPeerListener(layer context.Context, addr net.Addr) *peerListener {
	in := &peerListener{addr: addr, conns: make(chan net.Conn)}
	in.open, in.close = context.WithCancel(layer)
	return in
}

// Accept waits for the next connection. It returns net.ErrClosed after Close.
func (in *peerListener) Accept() (net.Conn, error) {
	select {
	case c := <-in.conns:
		return c, nil
	case <-in.open.Done():
		return nil, net.ErrClosed
	}
}

// Close unblocks Accept. Connections that were accepted stay open.
func (in *peerListener) Close() error {
	in.close()
	return nil
}

// Addr returns the advertised address of the Raft port.
func (in *peerListener) Addr() net.Addr { return in.addr }

// Calls returns the listener for the connections that peers open with DialCalls. These connections
// are validated like Raft connections.
func (l *StreamLayer) Calls() net.Listener { return l.calls }

// DialCalls connects to the Peer service on a node's Raft port. It returns the same errors as Dial.
func (l *StreamLayer) DialCalls(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := l.handshakeContext(ctx)
	defer cancel()
	c, err := l.dial(ctx, addr, kvoncev1.PeerHello_CALLS)
	if err != nil {
		return nil, err
	}
	l.setTCPTimeout(c.(*raftConn).Conn, CallSilence)
	return c, nil
}

// NewPeerServer creates a gRPC server for the Peer service, and for the Forwarding service if p
// implements it too. Run it on the listener from [StreamLayer.Calls]. Close the stream layer before
// stopping the server, because the server would otherwise wait for idle connections.
func NewPeerServer(p kvoncev1.PeerServer) *grpc.Server {
	s := grpc.NewServer(grpcOptions(nil)...)
	kvoncev1.RegisterPeerServer(s, p)
	if f, ok := p.(kvoncev1.ForwardingServer); ok {
		kvoncev1.RegisterForwardingServer(s, f)
	}
	multiplex.Register(s, &kvoncev1.Peer_ServiceDesc, p)
	return s
}
