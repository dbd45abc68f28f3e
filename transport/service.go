package transport

import (
	"context"
	"sync"

	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// kvService implements the KV gRPC service on top of a server's backend.
type kvService struct {
	kvoncev1.UnimplementedKVServer
	server *Server
}

// Session serves one client stream.
func (k kvService) Session(stream kvoncev1.KV_SessionServer) error {
	k.server.sessions.Add(1)
	defer k.server.sessions.Add(-1)
	return newSession(k.server, stream).run()
}

// Call executes one request. A missing hello is treated as an empty hello, which means that the
// caller is unregistered and accepts any cluster. If ctx is cancelled before the backend responds,
// the response is dropped and the request's outcome is unknown.
func (k kvService) Call(ctx context.Context, c *kvoncev1.CallRequest) (*kvoncev1.CallResponse, error) {
	caller, w := k.server.greet(ctx, c.GetHello())
	if w.GetCode() != kvoncev1.Code_OK {
		return &kvoncev1.CallResponse{Welcome: w}, nil
	}
	var (
		once     sync.Once
		response *kvoncev1.Response
		err      error
	)
	reserved, done := readerOf(ctx).takeReservation(), make(chan struct{})
	k.server.startOn(connOf(ctx).Conn, caller, c.GetRequest(), func(r *kvoncev1.Response) {
		once.Do(func() {
			reserved.release()
			response, err = k.server.chargeResponse(ctx, c.GetRequest(), r)
			close(done)
		})
	})
	select {
	case <-done:
		return &kvoncev1.CallResponse{Welcome: w, Response: response}, err
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
}

// chargeResponse counts a call's response against the connection's backlog until the call ends.
func (s *Server) chargeResponse(ctx context.Context, q *kvoncev1.Request, r *kvoncev1.Response) (*kvoncev1.Response, error) {
	b, node := &connOf(ctx).budget.backlog, readerOf(ctx).responses
	a, err := b.add(s.limits.sizeResponse(q.GetTag(), r), &s.limits, node)
	switch {
	case err == nil && a.needsNodeBudget():
		b.releaseAfter(ctx, a.charge(), node)
	case err == nil && a.size > unchargedBytes:
		node.Charge(int64(a.charge()))
		b.releaseAfter(ctx, a.charge(), node)
	case err == nil:
		b.releaseAfter(ctx, a.charge(), budget.Account{})
	// A retry cannot recover the outcome of an unregistered write, so report the outcome now.
	case q.GetUnregistered() != nil:
		r = withoutResult(r, s.limits.heldBytes)
		r.Message = backlogFull
		return r, nil
	}
	return a.response, err
}

// start rejects a request or passes it to the backend.
func (s *Server) start(c Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	if rejection := s.precheck(c, r); rejection != nil {
		if code := rejection.GetCode(); code == kvoncev1.Code_INVALID_ARGUMENT || code == kvoncev1.Code_UNKNOWN_COMMAND {
			s.pools.InvalidRequests.Add(1)
		}
		reply(rejection)
		return
	}
	s.backend.Do(c, r, reply)
}

// clusterService implements the Cluster gRPC service on top of a backend.
type clusterService struct {
	kvoncev1.UnimplementedClusterServer
	backend Backend
	server  *Server
}

func (c clusterService) Status(ctx context.Context, r *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error) {
	return c.backend.Status(ctx, r)
}

func (c clusterService) ListClients(ctx context.Context, r *kvoncev1.ListClientsRequest) (*kvoncev1.ListClientsResponse, error) {
	return c.backend.ListClients(ctx, r)
}

func (c clusterService) GetSettings(ctx context.Context, r *kvoncev1.GetSettingsRequest) (*kvoncev1.GetSettingsResponse, error) {
	return c.backend.GetSettings(ctx, r)
}

func (c clusterService) TransferLeader(ctx context.Context, r *kvoncev1.TransferLeaderRequest) (*kvoncev1.TransferLeaderResponse, error) {
	return c.backend.TransferLeader(ctx, r)
}

func (c clusterService) AddMember(ctx context.Context, r *kvoncev1.AddMemberRequest) (*kvoncev1.AddMemberResponse, error) {
	return c.backend.AddMember(ctx, r)
}

func (c clusterService) PromoteMember(ctx context.Context, r *kvoncev1.PromoteMemberRequest) (*kvoncev1.PromoteMemberResponse, error) {
	return c.backend.PromoteMember(ctx, r)
}

func (c clusterService) RemoveMember(ctx context.Context, r *kvoncev1.RemoveMemberRequest) (*kvoncev1.RemoveMemberResponse, error) {
	return c.backend.RemoveMember(ctx, r)
}
