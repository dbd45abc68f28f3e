package service

import (
	"context"
	"crypto/sha256"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/wire/tracecontext"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// CallRegistered executes a request of the client registry on any node, and forwards it to the
// leader if necessary. The hello identifies the client, and is empty for a registration.
//
// A write or a cancellation is retried across leader changes until it has a result or ctx is
// cancelled. Other requests get one attempt, so that a client that must renew its registration can
// soon try another node.
func (s *Service) CallRegistered(ctx context.Context, hello *kvoncev1.Hello, r *kvoncev1.Request) *kvoncev1.Response {
	caller := transport.Caller{Credentials: transport.CredentialsOf(ctx)}
	if hello.GetClientId() != 0 {
		caller.ClientID, caller.Verifier = hello.GetClientId(), sha256.Sum256(hello.GetSecret())
	}
	attempt := func(ctx context.Context, h *requestHandler) *kvoncev1.Response {
		// Each attempt needs its own request, because a node replaces the trace context.
		return s.callInCluster(ctx, h, hello, caller, &kvoncev1.Request{Kind: r.GetKind(), Trace: tracecontext.Of(ctx)})
	}
	if r.GetWrite() == nil && r.GetCancel() == nil {
		return s.attempt(ctx, attempt)
	}
	return s.retry(ctx, attempt)
}

// callInCluster executes a request if its client belongs to this cluster, or to one that this
// cluster replaces. The clients of a replaced cluster have ended, so their requests never run, but
// they still get the responses that were restored.
func (s *Service) callInCluster(
	ctx context.Context, h *requestHandler, hello *kvoncev1.Hello, c transport.Caller, r *kvoncev1.Request,
) *kvoncev1.Response {
	if !h.replica.View().CanServe() {
		return responseToError(replica.ErrNotReady)
	}
	w := s.Welcome(hello)
	replaced := w.GetSuccession() != nil
	if w.GetCode() != kvoncev1.Code_OK && !replaced {
		return &kvoncev1.Response{Code: w.GetCode(), Outcome: kvoncev1.Outcome_REFUSED, Message: w.GetMessage()}
	}
	out := s.callOrForward(ctx, h, c, r)
	ended := out.GetCode() == kvoncev1.Code_CLIENT_EXPIRED || out.GetCode() == kvoncev1.Code_UNKNOWN_CLIENT
	if replaced && ended && out.GetOutcome() == kvoncev1.Outcome_UNKNOWN {
		out.Code = kvoncev1.Code_WRONG_CLUSTER
		out.Message = "the client's cluster was restored or recovered, which ended the client; register again"
	}
	return out
}

func (s *Service) callOrForward(
	ctx context.Context, h *requestHandler, c transport.Caller, r *kvoncev1.Request,
) *kvoncev1.Response {
	if h.replica.Leads() == nil || h.hasStored(c, r.GetWrite()) {
		return s.callHere(ctx, h, c, r)
	}
	// Stop waiting when the leader changes, because a frozen leader would never respond.
	ctx, cancel := h.replica.UntilNextLeader(ctx)
	defer cancel()
	return h.callLeader(ctx, c, r)
}

// callHere executes a request that did not come through this node's client port, with the
// registration rate limit of that port.
func (s *Service) callHere(ctx context.Context, h *requestHandler, c transport.Caller, r *kvoncev1.Request) *kvoncev1.Response {
	return await(ctx, func(reply replyFunc) { s.startHere(h, c, r, reply) })
}

// startHere is like callHere, but does not block.
func (s *Service) startHere(h *requestHandler, c transport.Caller, r *kvoncev1.Request, reply replyFunc) {
	if m := r.GetRegister(); m != nil {
		if out := transport.LimitRegistration(s, s.budgets, c, m); out != nil {
			reply(out)
			return
		}
	}
	h.handle(c, r, reply)
}

// hasStored reports whether this node can replay the response to a write, which may be nil.
func (h *requestHandler) hasStored(c transport.Caller, w *kvoncev1.Write) bool {
	_, ok := h.replica.View().Registry().Stored(c.ClientID, h.verifier(c), w.GetSequence(), func() registry.Fingerprint {
		_, command, _ := encodeCommand(w.GetCommand()) // an invalid command matches no stored response
		return fsm.FingerprintOf(w.GetSalt(), command)
	})
	return ok
}
