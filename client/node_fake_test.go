package client

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// action describes how a fake node handles a request.
type action struct {
	// response, if set, is returned without consulting the registry.
	response *kvoncev1.Response
	// apply passes the request to the registry. mute suppresses the response.
	apply, mute bool
	// hangUp closes the stream after the request is handled.
	hangUp bool
	// until, if set, delays the response until the channel is closed.
	until <-chan struct{}
}

var (
	serve              = action{apply: true}
	ignore             = action{}
	loseResponse       = action{apply: true, mute: true}
	disconnect         = action{hangUp: true}
	applyAndDisconnect = action{apply: true, mute: true, hangUp: true}
)

func respondWith(code kvoncev1.Code, o kvoncev1.Outcome) action {
	return action{response: &kvoncev1.Response{Code: code, Outcome: o, Message: "said by the script"}}
}

func refuse(code kvoncev1.Code) action { return action{response: refusal(code)} }

// script chooses a fake node's action for each request.
type script func(n *fakeNode, r *kvoncev1.Request) action

// Cluster is a set of fake nodes that share one fake registry.
type Cluster struct {
	t        testing.TB
	registry *fakeRegistry
	nodes    []*fakeNode

	mu     sync.Mutex
	leader string
	script script
	// seen holds every request that reached a node, in order.
	seen []seenRequest
}

type seenRequest struct {
	node    string
	client  uint64
	request *kvoncev1.Request
}

// fakeNode serves the KV and Cluster services on an in-memory listener.
type fakeNode struct {
	// offersForwarding makes the node offer to forward requests, although it never does.
	offersForwarding bool
	// copied makes the node claim to belong to a restored cluster that replaces this one.
	copied atomic.Bool
	kvoncev1.UnimplementedKVServer
	kvoncev1.UnimplementedClusterServer
	cluster  *Cluster
	id, addr string
	// options apply when the node starts.
	options []grpc.ServerOption

	mu     sync.Mutex
	lis    *bufconn.Listener
	server *grpc.Server
	// silent makes the node accept streams but never complete the handshake.
	silent bool
	// wrong makes the node claim to belong to another cluster.
	wrong bool
}

func NewCluster(t testing.TB, nodes int) *Cluster {
	f := &Cluster{t: t, registry: newFakeRegistry(), leader: "n1"}
	for i := range nodes {
		n := &fakeNode{cluster: f, id: "n" + string(rune('1'+i)), addr: "127.0.0.1:410" + string(rune('1'+i))}
		n.options = []grpc.ServerOption{
			grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true})}
		f.nodes = append(f.nodes, n)
		n.start()
	}
	t.Cleanup(f.stop)
	return f
}

func (f *Cluster) stop() {
	for _, n := range f.nodes {
		n.stop()
	}
}

func (n *fakeNode) start() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lis = bufconn.Listen(1 << 20)
	n.server = grpc.NewServer(append(n.options, grpc.MaxRecvMsgSize(32<<20))...)
	kvoncev1.RegisterKVServer(n.server, n)
	kvoncev1.RegisterClusterServer(n.server, n)
	server, lis := n.server, n.lis
	go func() { _ = server.Serve(lis) }() // may return an error when the test stops the node
}

func (n *fakeNode) stop() {
	n.mu.Lock()
	server := n.server
	n.server, n.lis = nil, nil
	n.mu.Unlock()
	if server != nil {
		server.Stop()
	}
}

func (f *Cluster) dial(ctx context.Context, addr string) (net.Conn, error) {
	for _, n := range f.nodes {
		if n.addr != addr {
			continue
		}
		n.mu.Lock()
		lis := n.lis
		n.mu.Unlock()
		if lis != nil {
			return lis.DialContext(ctx)
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: net.ErrClosed}
}

func (f *Cluster) endpoints() (addrs []string) {
	for _, n := range f.nodes {
		addrs = append(addrs, n.addr)
	}
	return addrs
}

// setScript sets how the nodes handle requests. A nil script restores the default behavior.
func (f *Cluster) setScript(s script) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.script = s
}

// ignoreFirst is a script that ignores the write with sequence number 1 and serves all other
// requests.
func ignoreFirst(_ *fakeNode, r *kvoncev1.Request) action {
	if r.GetWrite().GetSequence() == 1 {
		return ignore
	}
	return serve
}

func (f *Cluster) setLeader(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.leader = id
}

func (f *Cluster) leaderHint() *kvoncev1.Leader {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range f.nodes {
		if n.id == f.leader {
			return &kvoncev1.Leader{NodeId: n.id, ClientAddress: n.addr, Term: 1}
		}
	}
	return nil
}

// requests returns the matching requests that the nodes have received.
func (f *Cluster) requests(match func(*kvoncev1.Request) bool) (found []seenRequest) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.seen {
		if match(s.request) {
			found = append(found, s)
		}
	}
	return found
}

func isWrite(r *kvoncev1.Request) bool { return r.GetWrite() != nil }

func (f *Cluster) decide(n *fakeNode, client uint64, r *kvoncev1.Request) action {
	f.mu.Lock()
	f.seen = append(f.seen, seenRequest{n.id, client, r})
	s, leader := f.script, f.leader
	f.mu.Unlock()
	if s != nil {
		return s(n, r)
	}
	if n.id != leader {
		return f.notLeader()
	}
	return serve
}

func (f *Cluster) notLeader() action {
	a := refuse(kvoncev1.Code_NOT_LEADER)
	a.response.Leader = f.leaderHint()
	return a
}

// Session implements the Session RPC.
func (n *fakeNode) Session(stream kvoncev1.KV_SessionServer) error {
	frame, err := stream.Recv()
	if err != nil {
		return err
	}
	hello := frame.GetHello()
	w := n.welcome(hello)
	if w == nil {
		<-stream.Context().Done()
		return nil
	}
	if err := stream.Send(&kvoncev1.SessionResponse{Welcome: w}); err != nil || w.Code != kvoncev1.Code_OK {
		return err
	}
	s := &fakeStream{stream: stream, node: n, hello: hello}
	defer s.late.Wait()
	for {
		frame, err := stream.Recv()
		if err != nil {
			return nil
		}
		if s.handleRequests(frame.GetRequests()) {
			return nil
		}
	}
}

func (n *fakeNode) welcome(hello *kvoncev1.Hello) *kvoncev1.Welcome {
	n.mu.Lock()
	silent, wrong := n.silent, n.wrong
	n.mu.Unlock()
	n.cluster.registry.mu.Lock()
	incarnation := slices.Clone(n.cluster.registry.incarnation)
	replaced, last := n.cluster.registry.replaced, n.cluster.registry.last
	n.cluster.registry.mu.Unlock()
	if wrong {
		incarnation = []byte("another  cluster")
	}
	switch {
	case silent:
		return nil
	case n.copied.Load() && string(hello.GetIncarnation()) == string(incarnation):
		return &kvoncev1.Welcome{Code: kvoncev1.Code_WRONG_CLUSTER, Incarnation: []byte("a restored  copy"),
			Succession: &kvoncev1.Succession{}, Leader: n.cluster.leaderHint()}
	case !wrong && len(replaced) > 0 && string(hello.GetIncarnation()) == string(replaced):
		return &kvoncev1.Welcome{Code: kvoncev1.Code_WRONG_CLUSTER, Incarnation: incarnation, Succession: last, Leader: n.cluster.leaderHint()}
	case len(hello.GetIncarnation()) > 0 && string(hello.GetIncarnation()) != string(incarnation):
		return &kvoncev1.Welcome{Code: kvoncev1.Code_WRONG_CLUSTER, Incarnation: incarnation}
	}
	return &kvoncev1.Welcome{Code: kvoncev1.Code_OK, Incarnation: incarnation, NodeId: n.id, Leader: n.cluster.leaderHint(),
		Forwards: n.offersForwarding}
}

// fakeStream is the server side of one session stream.
type fakeStream struct {
	node  *fakeNode
	hello *kvoncev1.Hello
	late  sync.WaitGroup

	mu     sync.Mutex
	stream kvoncev1.KV_SessionServer
}

// handleRequests handles the requests of one frame, and reports whether to close the stream.
func (s *fakeStream) handleRequests(requests []*kvoncev1.Request) bool {
	out := &kvoncev1.SessionResponse{}
	for _, r := range requests {
		a := s.node.cluster.decide(s.node, s.hello.GetClientId(), r)
		response := a.response
		if a.apply {
			response = s.node.cluster.registry.apply(s.hello.GetClientId(), s.hello.GetSecret(), r)
		}
		if response != nil && !a.mute {
			response.Tag = r.GetTag()
			if a.until != nil {
				s.later(a.until, response)
			} else {
				out.Responses = append(out.Responses, response)
			}
		}
		if a.hangUp {
			s.send(out)
			return true
		}
	}
	if len(out.Responses) > 0 {
		s.send(out)
	}
	return false
}

func (s *fakeStream) later(until <-chan struct{}, r *kvoncev1.Response) {
	s.late.Go(func() {
		select {
		case <-until:
			s.send(&kvoncev1.SessionResponse{Responses: []*kvoncev1.Response{r}})
		case <-s.stream.Context().Done():
		}
	})
}

func (s *fakeStream) send(out *kvoncev1.SessionResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.stream.Send(out) // the client may have disconnected
}

// Status returns the node's ID and the current leader.
func (n *fakeNode) Status(context.Context, *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error) {
	return &kvoncev1.StatusResponse{NodeId: n.id, Leader: n.cluster.leaderHint()}, nil
}

// GetSettings returns a single fixed setting.
func (n *fakeNode) GetSettings(context.Context, *kvoncev1.GetSettingsRequest) (*kvoncev1.GetSettingsResponse, error) {
	return &kvoncev1.GetSettingsResponse{Settings: []*kvoncev1.SettingInfo{{Name: "window", Value: 1024}}}, nil
}

// ListClients lists the clients of the registry.
func (n *fakeNode) ListClients(context.Context, *kvoncev1.ListClientsRequest) (*kvoncev1.ListClientsResponse, error) {
	g := n.cluster.registry
	g.mu.Lock()
	defer g.mu.Unlock()
	out := &kvoncev1.ListClientsResponse{}
	for _, c := range g.clients {
		out.Clients = append(out.Clients, &kvoncev1.ClientInfo{Id: c.id, Name: c.name})
	}
	return out, nil
}

// TransferLeader changes the leader immediately.
func (n *fakeNode) TransferLeader(_ context.Context, r *kvoncev1.TransferLeaderRequest) (*kvoncev1.TransferLeaderResponse, error) {
	n.cluster.setLeader(r.GetNodeId())
	return &kvoncev1.TransferLeaderResponse{Leader: n.cluster.leaderHint()}, nil
}

// restart restarts all nodes, which breaks every stream.
func (f *Cluster) restart() {
	for _, n := range f.nodes {
		n.stop()
		n.start()
	}
}
