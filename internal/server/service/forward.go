package service

import (
	"cmp"
	"context"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/wire/tracecontext"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Call executes a request from an unregistered caller on any node. It serves reads on this node,
// and forwards other requests to the leader at most once. If a forwarded request gets no response,
// its outcome is unknown and it is not resent.
func (s *Service) Call(ctx context.Context, r *kvoncev1.Request) *kvoncev1.Response {
	h, creds := s.started.Load(), transport.CredentialsOf(ctx)
	if spanContext := tracecontext.Of(ctx); spanContext != nil {
		r.Trace = spanContext
	}
	switch {
	case h == nil:
		return responseToError(replica.ErrNotReady)
	case h.replica.Closed():
		return responseToError(replica.ErrShuttingDown)
	case r.GetRead() == nil && h.replica.Leads() != nil:
		return h.callLeader(ctx, transport.Caller{Credentials: creds}, r)
	}
	return await(ctx, func(reply replyFunc) { h.handle(transport.Caller{Credentials: creds}, r, reply) })
}

// callLeader forwards a request to the leader's Raft port, where the leader trusts the caller
// identity that this node sends.
func (h *requestHandler) callLeader(ctx context.Context, c transport.Caller, r *kvoncev1.Request) *kvoncev1.Response {
	out := forward(ctx, h.leaderForRequests(), h.remotes.CallFor, callFor(c, r))
	return h.clarifyLevelError(out, cmp.Or(r.GetUnregistered(), r.GetWrite().GetCommand()))
}

// leaderForRequests returns the node to which requests are forwarded, or "" if there is none. A leader
// of an older release would execute them even below fsm.MinServingLevel.
func (h *requestHandler) leaderForRequests() string {
	if !h.replica.View().CanServe() {
		return ""
	}
	return h.replica.OtherLeader()
}

// callFor adds the caller's identity to a request. forwardedCaller extracts it again.
func callFor(c transport.Caller, r *kvoncev1.Request) *kvoncev1.CallForRequest {
	m := &kvoncev1.CallForRequest{Caller: callerTo(c.Credentials), Request: r}
	if c.ClientID != 0 {
		m.ClientId, m.Verifier = c.ClientID, c.Verifier[:]
	}
	return m
}

func forwardedCaller(m *kvoncev1.CallForRequest) transport.Caller {
	c := transport.Caller{Credentials: credentialsFrom(m.GetCaller()), ClientID: m.GetClientId()}
	copy(c.Verifier[:], m.GetVerifier())
	return c
}

// await calls the start function and waits until it replies or ctx is cancelled. The start function
// must reply exactly once.
func await(ctx context.Context, start func(reply replyFunc)) *kvoncev1.Response {
	replies := make(chan *kvoncev1.Response, 1)
	start(func(out *kvoncev1.Response) { replies <- out })
	select {
	case out := <-replies:
		return out
	case <-ctx.Done():
		return responseToError(replica.ErrTimeout)
	}
}

// forward sends a request to the leader, if one is known.
func forward[T any](ctx context.Context, leader string, send func(context.Context, string, T) (*kvoncev1.Response, error), message T) *kvoncev1.Response {
	if leader == "" {
		return responseToError(replica.ErrNotReady)
	}
	out, err := send(ctx, leader, message)
	if err != nil {
		return responseToError(err)
	}
	return out
}
