package fake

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

// Action describes how a fake node handles a request.
type Action struct {
	// Response, if set, is returned without consulting the registry.
	Response *kvoncev1.Response
	// Apply passes the request to the registry. mute suppresses the response.
	Apply, Mute bool
	// hangUp closes the stream after the request is handled.
	hangUp bool
	// Until, if set, delays the response until the channel is closed.
	Until <-chan struct{}
}

var (
	Serve              = Action{Apply: true}
	Ignore             = Action{}
	LoseResponse       = Action{Apply: true, Mute: true}
	Disconnect         = Action{hangUp: true}
	ApplyAndDisconnect = Action{Apply: true, Mute: true, hangUp: true}
)

// RespondWith returns an action that responds with a code and an outcome.
func RespondWith(code kvoncev1.Code, o kvoncev1.Outcome) Action {
	return Action{Response: &kvoncev1.Response{Code: code, Outcome: o, Message: "said by the script"}}
}

// Reject returns an action that rejects a request.
func Reject(code kvoncev1.Code) Action { return Action{Response: Rejection(code)} }

// Script chooses a fake node's action for each request.
type Script func(n *Node, r *kvoncev1.Request) Action

// Cluster is a set of fake nodes that share one fake registry.
type Cluster struct {
	T        testing.TB
	Registry *Registry
	Nodes    []*Node

	mu     sync.Mutex
	leader string
	script Script
	// seen holds every request that reached a node, in order.
	seen []seenRequest
}

type seenRequest struct {
	Node    string
	Client  uint64
	Request *kvoncev1.Request
}

// Node serves the KV and Cluster services on an in-memory listener.
type Node struct {
	// OffersForwarding makes the node offer to forward requests, although it never does.
	OffersForwarding bool
	// Copied makes the node claim to belong to a restored cluster that replaces this one.
	Copied atomic.Bool
	kvoncev1.UnimplementedKVServer
	kvoncev1.UnimplementedClusterServer
	cluster  *Cluster
	ID, Addr string
	// Options apply when the node starts.
	Options []grpc.ServerOption

	mu     sync.Mutex
	lis    *bufconn.Listener
	server *grpc.Server
	// Silent makes the node accept streams but never complete the handshake.
	Silent bool
	// Wrong makes the node claim to belong to another cluster.
	Wrong bool
}

// NewCluster starts nodes named n1, n2 and so on, of which n1 leads. They stop when the test ends.
func NewCluster(t testing.TB, nodes int) *Cluster {
	f := &Cluster{T: t, Registry: NewRegistry(), leader: "n1"}
	for i := range nodes {
		n := &Node{cluster: f, ID: "n" + string(rune('1'+i)), Addr: "127.0.0.1:410" + string(rune('1'+i))}
		n.Options = []grpc.ServerOption{
			grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true})}
		f.Nodes = append(f.Nodes, n)
		n.Start()
	}
	t.Cleanup(f.Stop)
	return f
}

// Stop stops all nodes.
func (f *Cluster) Stop() {
	for _, n := range f.Nodes {
		n.Stop()
	}
}

// Start makes the node accept connections.
func (n *Node) Start() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lis = bufconn.Listen(1 << 20)
	n.server = grpc.NewServer(append(n.Options, grpc.MaxRecvMsgSize(32<<20))...)
	kvoncev1.RegisterKVServer(n.server, n)
	kvoncev1.RegisterClusterServer(n.server, n)
	server, lis := n.server, n.lis
	go func() { _ = server.Serve(lis) }() // may return an error when the test stops the node
}

// Stop closes the node's connections and rejects new ones.
func (n *Node) Stop() {
	n.mu.Lock()
	server := n.server
	n.server, n.lis = nil, nil
	n.mu.Unlock()
	if server != nil {
		server.Stop()
	}
}

// Dial connects to the node at an address.
func (f *Cluster) Dial(ctx context.Context, addr string) (net.Conn, error) {
	for _, n := range f.Nodes {
		if n.Addr != addr {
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

// Endpoints returns the nodes' addresses.
func (f *Cluster) Endpoints() (addrs []string) {
	for _, n := range f.Nodes {
		addrs = append(addrs, n.Addr)
	}
	return addrs
}

// SetScript sets how the nodes handle requests. A nil script restores the default behavior.
func (f *Cluster) SetScript(s Script) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.script = s
}

// IgnoreFirst is a script that ignores the write with sequence number 1 and serves all other
// requests.
func IgnoreFirst(_ *Node, r *kvoncev1.Request) Action {
	if r.GetWrite().GetSequence() == 1 {
		return Ignore
	}
	return Serve
}

// SetLeader changes the leader that the nodes report.
func (f *Cluster) SetLeader(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.leader = id
}

func (f *Cluster) leaderHint() *kvoncev1.Leader {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range f.Nodes {
		if n.ID == f.leader {
			return &kvoncev1.Leader{NodeId: n.ID, ClientAddress: n.Addr, Term: 1}
		}
	}
	return nil
}

// Requests returns the matching requests that the nodes have received.
func (f *Cluster) Requests(match func(*kvoncev1.Request) bool) (found []seenRequest) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.seen {
		if match(s.Request) {
			found = append(found, s)
		}
	}
	return found
}

// IsWrite matches registered writes.
func IsWrite(r *kvoncev1.Request) bool { return r.GetWrite() != nil }

func (f *Cluster) decide(n *Node, client uint64, r *kvoncev1.Request) Action {
	f.mu.Lock()
	f.seen = append(f.seen, seenRequest{n.ID, client, r})
	s, leader := f.script, f.leader
	f.mu.Unlock()
	if s != nil {
		return s(n, r)
	}
	if n.ID != leader {
		return f.NotLeader()
	}
	return Serve
}

// NotLeader returns an action that redirects to the leader.
func (f *Cluster) NotLeader() Action {
	a := Reject(kvoncev1.Code_NOT_LEADER)
	a.Response.Leader = f.leaderHint()
	return a
}

// Session implements the Session RPC.
func (n *Node) Session(stream kvoncev1.KV_SessionServer) error {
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

func (n *Node) welcome(hello *kvoncev1.Hello) *kvoncev1.Welcome {
	n.mu.Lock()
	silent, wrong := n.Silent, n.Wrong
	n.mu.Unlock()
	n.cluster.Registry.Mu.Lock()
	clusterID := slices.Clone(n.cluster.Registry.ClusterID)
	replaced, last := n.cluster.Registry.replaced, n.cluster.Registry.Last
	n.cluster.Registry.Mu.Unlock()
	if wrong {
		clusterID = []byte("another  cluster")
	}
	switch {
	case silent:
		return nil
	case n.Copied.Load() && string(hello.GetIncarnation()) == string(clusterID):
		return &kvoncev1.Welcome{Code: kvoncev1.Code_WRONG_CLUSTER, Incarnation: []byte("a restored  copy"),
			Succession: &kvoncev1.Succession{}, Leader: n.cluster.leaderHint()}
	case !wrong && len(replaced) > 0 && string(hello.GetIncarnation()) == string(replaced):
		return &kvoncev1.Welcome{Code: kvoncev1.Code_WRONG_CLUSTER, Incarnation: clusterID, Succession: last, Leader: n.cluster.leaderHint()}
	case len(hello.GetIncarnation()) > 0 && string(hello.GetIncarnation()) != string(clusterID):
		return &kvoncev1.Welcome{Code: kvoncev1.Code_WRONG_CLUSTER, Incarnation: clusterID}
	}
	return &kvoncev1.Welcome{Code: kvoncev1.Code_OK, Incarnation: clusterID, NodeId: n.ID, Leader: n.cluster.leaderHint(),
		Forwards: n.OffersForwarding}
}

// fakeStream is the server side of one session stream.
type fakeStream struct {
	node  *Node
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
		response := a.Response
		if a.Apply {
			response = s.node.cluster.Registry.Apply(s.hello.GetClientId(), s.hello.GetSecret(), r)
		}
		if response != nil && !a.Mute {
			response.Tag = r.GetTag()
			if a.Until != nil {
				s.later(a.Until, response)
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
func (n *Node) Status(context.Context, *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error) {
	return &kvoncev1.StatusResponse{NodeId: n.ID, Leader: n.cluster.leaderHint()}, nil
}

// GetSettings returns a single fixed setting.
func (n *Node) GetSettings(context.Context, *kvoncev1.GetSettingsRequest) (*kvoncev1.GetSettingsResponse, error) {
	return &kvoncev1.GetSettingsResponse{Settings: []*kvoncev1.SettingInfo{{Name: "window", Value: 1024}}}, nil
}

// ListClients lists the clients of the registry.
func (n *Node) ListClients(context.Context, *kvoncev1.ListClientsRequest) (*kvoncev1.ListClientsResponse, error) {
	g := n.cluster.Registry
	g.Mu.Lock()
	defer g.Mu.Unlock()
	out := &kvoncev1.ListClientsResponse{}
	for _, c := range g.Clients {
		out.Clients = append(out.Clients, &kvoncev1.ClientInfo{Id: c.id, Name: c.name})
	}
	return out, nil
}

// TransferLeader changes the leader immediately.
func (n *Node) TransferLeader(_ context.Context, r *kvoncev1.TransferLeaderRequest) (*kvoncev1.TransferLeaderResponse, error) {
	n.cluster.SetLeader(r.GetNodeId())
	return &kvoncev1.TransferLeaderResponse{Leader: n.cluster.leaderHint()}, nil
}

// Restart restarts all nodes, which breaks every stream.
func (f *Cluster) Restart() {
	for _, n := range f.Nodes {
		n.Stop()
		n.Start()
	}
}
