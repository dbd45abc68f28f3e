package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/wire/forwarding"
	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Remotes sends RPCs to other nodes. It reaches a node's Raft port by node id, and its client port
// by address.
type Remotes struct {
	raft, client *connPool
	clusterID    func() []byte
	handshake    *handshake
}

// callPeer calls a method of a node's Peer service.
func callPeer[In, Out any](ctx context.Context, r *Remotes, id string,
	method func(kvoncev1.PeerClient, context.Context, In, ...grpc.CallOption) (*Out, error), in In) (*Out, error) {
	conn, err := r.raft.get(id)
	if err != nil {
		return nil, err
	}
	return method(kvoncev1.NewPeerClient(conn), ctx, in)
}

// ReadIndex implements replica.Remotes.
func (r *Remotes) ReadIndex(ctx context.Context, id string) (uint64, error) {
	out, err := callPeer(ctx, r, id, kvoncev1.PeerClient.ReadIndex, &kvoncev1.ReadIndexRequest{Incarnation: r.clusterID()})
	return out.GetIndex(), err
}

// Digest implements replica.Remotes.
func (r *Remotes) Digest(ctx context.Context, id string, index uint64, alarm bool) (sum uint64, known bool) {
	out, err := callPeer(ctx, r, id, kvoncev1.PeerClient.Digest,
		&kvoncev1.DigestRequest{Incarnation: r.clusterID(), Index: index, Alarm: alarm})
	return out.GetSum(), err == nil && out.GetKnown() && out.GetScheme() == fsm.DigestScheme
}

// SendArchive implements replica.Remotes.
func (r *Remotes) SendArchive(ctx context.Context, id string, request []byte) ([]byte, error) {
	out, err := callPeer(ctx, r, id, kvoncev1.PeerClient.SendArchive, &kvoncev1.SendArchiveRequest{Chunk: request})
	return out.GetProgress(), err
}

// Clock implements replica.Remotes.
func (r *Remotes) Clock(ctx context.Context, id string) (time.Time, error) {
	out, err := callPeer(ctx, r, id, kvoncev1.PeerClient.Clock, &kvoncev1.ClockRequest{Incarnation: r.clusterID()})
	r.handshake.confirmed.Heard(out.GetConfirmed())
	return time.UnixMilli(out.GetWallMs()), err
}

// Succession implements replica.Remotes.
func (r *Remotes) Succession(ctx context.Context, id, leader string, term uint64) (*kvoncev1.SuccessionResponse, error) {
	return callPeer(ctx, r, id, kvoncev1.PeerClient.Succession,
		&kvoncev1.SuccessionRequest{Incarnation: r.clusterID(), LeaderId: leader, Term: term})
}

// Status implements replica.Remotes. It fails if the address belongs to another cluster.
func (r *Remotes) Status(ctx context.Context, address string) (*kvoncev1.StatusResponse, error) {
	conn, err := r.client.get(address)
	if err != nil {
		return nil, err
	}
	out, err := kvoncev1.NewClusterClient(conn).Status(ctx, &kvoncev1.StatusRequest{})
	if theirs := out.GetIncarnation(); len(theirs) > 0 && !r.isOwnCluster(theirs) {
		return nil, fmt.Errorf("the node at %s belongs to another cluster; check --advertise-client", address)
	}
	return out, err
}

// isOwnCluster also accepts the id in the data directory. After a restart without a snapshot, the
// state has no id until a leader contacts this node, which never happens to a removed node.
func (r *Remotes) isOwnCluster(id []byte) bool {
	stored := r.handshake.Cluster()
	return bytes.Equal(id, stored[:]) || bytes.Equal(id, r.clusterID())
}

// PeerStatus implements service.Remotes.
func (r *Remotes) PeerStatus(ctx context.Context, id string) (*kvoncev1.StatusResponse, error) {
	return callPeer(ctx, r, id, kvoncev1.PeerClient.Status, &kvoncev1.PeerStatusRequest{Incarnation: r.clusterID()})
}

// Uncertified implements service.Remotes.
func (r *Remotes) Uncertified(members []string) []string { return r.handshake.uncertified(members) }

// Close closes all connections.
func (r *Remotes) Close() error { return errors.Join(r.raft.Close(), r.client.Close()) }

// Process forwards a write that has an idempotency key.
func (r *Remotes) Process(ctx context.Context, id string, m *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error) {
	conn, err := r.raft.ready(ctx, id)
	if err != nil {
		return nil, err
	}
	out, err := conn.forwarding.ProcessKeyed(ctx, &kvoncev1.ProcessKeyedRequest{Incarnation: r.clusterID(),
		Call: m.GetCall(), Identity: m.GetIdentity(), Caller: m.GetCaller(), Trace: m.GetTrace()})
	return out, forwardError(err)
}

// CallFor forwards a request with the caller's identity, and never retries it. It returns a rejection
// only if the request was not executed.
func (r *Remotes) CallFor(ctx context.Context, id string, m *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	conn, err := r.raft.ready(ctx, id)
	if err != nil {
		return nil, err
	}
	m.Incarnation = r.clusterID()
	out, err := conn.forwarding.CallFor(ctx, m)
	return out, forwardError(err)
}

// OpenForwarding implements service.Remotes.
func (r *Remotes) OpenForwarding(ctx context.Context, id string) (forwarding.Stream, error) {
	conn, err := r.raft.ready(ctx, id)
	if err != nil {
		return nil, err
	}
	return kvoncev1.NewForwardingClient(conn).Requests(ctx,
		grpc.MaxCallRecvMsgSize(transport.MaxMessageBytes), grpc.ForceCodecV2(protocodec.Codec{}))
}

// Change implements service.Remotes.
func (r *Remotes) Change(ctx context.Context, id string, m *kvoncev1.ClusterChange) (*kvoncev1.ClusterChangeResponse, error) {
	conn, err := r.raft.ready(ctx, id)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	m.Incarnation = r.clusterID()
	return kvoncev1.NewForwardingClient(conn).Change(ctx, m)
}

// forwardError converts the error from a forwarded request that was already sent. The request's
// outcome is unknown, unless the peer rejected the request because this node does not know its
// cluster id yet.
func forwardError(err error) error {
	switch {
	case err == nil:
		return nil
	case status.Code(err) == codes.FailedPrecondition:
		return fmt.Errorf("%w: %s", replica.ErrNotReady, status.Convert(err).Message())
	case status.Code(err) == codes.DeadlineExceeded:
		return replica.ErrTimeout
	}
	return fmt.Errorf("the request was forwarded to the leader, which did not respond: %w", err)
}
