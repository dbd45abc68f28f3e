package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/service"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// remotes asks other nodes: by their ids where the raft port serves the call, and at the address of the client port otherwise.
type remotes struct {
	raft, client *connections // to their raft ports for the Peer service, and to their client ports
	incarnation  func() fsm.Incarnation
	confirmed    *replica.Confirmations // takes over what other nodes know
	peers        *peers
}

func newRemotes(raft, client dialer, incarnation func() fsm.Incarnation) *remotes {
	return &remotes{raft: newConnections(raft), client: newConnections(client), incarnation: incarnation, confirmed: &replica.Confirmations{}}
}

// ReadIndex asks the leader for an index.
func (r *remotes) ReadIndex(ctx context.Context, id string) (uint64, error) {
	conn, err := r.raft.to(id)
	if err != nil {
		return 0, err
	}
	cluster := r.incarnation()
	out, err := kvoncev1.NewPeerClient(conn).ReadIndex(ctx, &kvoncev1.ReadIndexRequest{Incarnation: cluster[:]})
	return out.GetIndex(), err
}

// Digest asks a node for its digest after an entry.
func (r *remotes) Digest(ctx context.Context, id string, index uint64, alarm bool) (sum uint64, known bool) {
	conn, err := r.raft.to(id)
	if err != nil {
		return 0, false
	}
	cluster := r.incarnation()
	out, err := kvoncev1.NewPeerClient(conn).Digest(ctx, &kvoncev1.DigestRequest{Incarnation: cluster[:], Index: index, Alarm: alarm})
	return out.GetSum(), err == nil && out.GetKnown() && out.GetScheme() == fsm.DigestScheme
}

// Clock asks a node for its wall clock.
func (r *remotes) Clock(ctx context.Context, id string) (time.Time, error) {
	conn, err := r.raft.to(id)
	if err != nil {
		return time.Time{}, err
	}
	cluster := r.incarnation()
	out, err := kvoncev1.NewPeerClient(conn).Clock(ctx, &kvoncev1.ClockRequest{Incarnation: cluster[:]})
	r.confirmed.Heard(out.GetConfirmed())
	return time.UnixMilli(out.GetWallMs()), err
}

// Succession asks a node about the leader of a term.
func (r *remotes) Succession(ctx context.Context, id, leader string, term uint64) (*kvoncev1.SuccessionResponse, error) {
	conn, err := r.raft.to(id)
	if err != nil {
		return nil, err
	}
	cluster := r.incarnation()
	return kvoncev1.NewPeerClient(conn).Succession(ctx, &kvoncev1.SuccessionRequest{Incarnation: cluster[:], LeaderId: leader, Term: term})
}

// Status asks a node at a client address what it knows of itself and the cluster.
func (r *remotes) Status(ctx context.Context, address string) (*kvoncev1.StatusResponse, error) {
	conn, err := r.client.to(address)
	if err != nil {
		return nil, err
	}
	return kvoncev1.NewClusterClient(conn).Status(ctx, &kvoncev1.StatusRequest{})
}

// PeerStatus asks a node what it knows of itself and the cluster, for an operator.
func (r *remotes) PeerStatus(ctx context.Context, id string) (*kvoncev1.StatusResponse, error) {
	conn, err := r.raft.to(id)
	if err != nil {
		return nil, err
	}
	cluster := r.incarnation()
	return kvoncev1.NewPeerClient(conn).Status(ctx, &kvoncev1.PeerStatusRequest{Incarnation: cluster[:]})
}

// Uncertified implements service.Remotes.
func (r *remotes) Uncertified(members []string) []string { return r.peers.uncertified(members) }

// Close closes all connections.
func (r *remotes) Close() error { return errors.Join(r.raft.Close(), r.client.Close()) }

// Process has a node run a keyed write.
func (r *remotes) Process(ctx context.Context, id string, m *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error) {
	conn, err := r.raft.ready(ctx, id)
	if err != nil {
		return nil, err
	}
	cluster := r.incarnation()
	out, err := kvoncev1.NewPeerClient(conn).ProcessKeyed(ctx,
		&kvoncev1.ProcessKeyedRequest{Incarnation: cluster[:], Call: m.GetCall(), Identity: m.GetIdentity(), Caller: m.GetCaller(), Trace: m.GetTrace()}, grpc.MaxCallRecvMsgSize(transport.MaxMessageBytes))
	return out, unanswered(err)
}

// Call sends a request to the node at a client address, once. Its error is a refusal only when nothing was sent.
func (r *remotes) Call(ctx context.Context, address string, m *kvoncev1.Request) (*kvoncev1.Response, error) {
	conn, err := r.client.ready(ctx, address)
	if err != nil {
		return nil, err
	}
	cluster := r.incarnation()
	call := &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{Incarnation: cluster[:]}, Request: m}
	out, err := kvoncev1.NewKVClient(conn).Call(ctx, call, grpc.MaxCallRecvMsgSize(transport.MaxMessageBytes))
	switch {
	case err != nil:
		return nil, unanswered(err)
	case out.GetWelcome().GetCode() != kvoncev1.Code_OK:
		return nil, fmt.Errorf("%w: %s", replica.ErrNotReady, out.GetWelcome().GetMessage())
	}
	return out.GetResponse(), nil
}

// CallFor has a node answer a request for its caller, once. Its error is a refusal only when nothing was sent.
func (r *remotes) CallFor(ctx context.Context, id string, m *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	conn, err := r.raft.ready(ctx, id)
	if err != nil {
		return nil, err
	}
	cluster := r.incarnation()
	m.Incarnation = cluster[:]
	out, err := kvoncev1.NewPeerClient(conn).CallFor(ctx, m, grpc.MaxCallRecvMsgSize(transport.MaxMessageBytes))
	if status.Code(err) == codes.Unimplemented {
		return nil, service.ErrFirstRelease
	}
	return out, unanswered(err)
}

// unanswered makes the error of a request that was sent, whose outcome is therefore unknown. A node refuses another one that doesn't know yet which
// cluster it is in.
func unanswered(err error) error {
	switch {
	case err == nil:
		return nil
	case status.Code(err) == codes.FailedPrecondition:
		return fmt.Errorf("%w: %s", replica.ErrNotReady, status.Convert(err).Message())
	case status.Code(err) == codes.DeadlineExceeded:
		return replica.ErrTimeout
	}
	return fmt.Errorf("the leader has the request and gave no answer: %w", err)
}
