package service

import (
	"sync/atomic"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// replyFunc sends the response to one request. It must be called exactly once, from any goroutine.
//
// A step that must act when the request ends wraps the function. A method that takes a replyFunc
// and returns an error has not called the function if the error is not nil, so its caller must.
type replyFunc = func(*kvoncev1.Response)

// requestHandler executes client requests against a replica. It is safe for concurrent use.
type requestHandler struct {
	replica  *replica.Replica
	remotes  Remotes
	keepsTLS bool // see Identity.KeepsTLS

	// The limits that admit a request.
	budgets *budget.Node
	results resultWindows
	disks   *health.DiskMonitor
	// removing is true while the removal of a user or token is in flight; see admitCommand.
	removing atomic.Bool

	// This node's contact with the leader.
	leaderLink leaderLink
	// leaderless holds the reason why this node does not know of a leader. It is nil or empty if
	// the reason is unknown.
	leaderless  atomic.Pointer[string]
	unreachable atomic.Pointer[unreachableLeader]

	// Results that several requests share.
	backlogs     backlogCache
	sharedFrames sharedFrames

	// The remaining fields only report what happens.
	audit   *audit.Log   // nil if audit logging is disabled
	tracer  trace.Tracer // nil if tracing is disabled
	latency *latencyHistogram
	usage   *health.UsageMonitor
	// replayed counts the retries that got a stored response.
	replayed atomic.Uint64
	// duplicates counts the responses that were replayed or that reported a duplicate message. A
	// response in both categories is counted once.
	duplicates atomic.Uint64
	// delivered counts inbox results by status.
	delivered       deliveryCounters
	consumerCalls   consumerCalls
	quotaRejections quotaRejections
}

// Do implements transport.Backend. Every request of a client session enters here.
func (s *Service) Do(caller transport.Caller, r *kvoncev1.Request, reply replyFunc) {
	h := s.started.Load()
	if h == nil {
		reply(responseToError(replica.ErrNotReady))
		return
	}
	reply, err := h.reserveResult(caller, r.GetUnregistered(), reply)
	if err != nil {
		reply(h.rejection(err))
		return
	}
	if leader := h.forwardingTarget(r); leader != "" {
		h.forwardInOrder(leader, caller, r, reply)
		return
	}
	h.handle(caller, r, reply)
}

// handle starts a request on this node, and does not wait for its response.
func (h *requestHandler) handle(caller transport.Caller, r *kvoncev1.Request, reply replyFunc) {
	// The response passes through these wrappers in reverse order.
	method := methodOf(r)
	reply = h.audited(caller, r, reply)
	reply = h.timed(method, reply)
	reply = h.traced(method, &r.Trace, reply)
	reply, err := h.takeShare(caller.Credentials, r, reply)
	if err != nil {
		reply(h.rejection(err))
		return
	}
	if err := h.dispatch(caller, r, reply); err != nil {
		reply(h.rejection(err))
	}
}

// dispatch passes a request to the method for its kind.
func (h *requestHandler) dispatch(caller transport.Caller, r *kvoncev1.Request, reply replyFunc) error {
	switch kind := r.GetKind().(type) {
	case *kvoncev1.Request_Write:
		return h.write(caller, r, reply)
	case *kvoncev1.Request_Cancel:
		return h.cancel(caller, kind.Cancel, reply)
	case *kvoncev1.Request_Touch:
		return h.keepalive(caller, kind.Touch.GetProgress(), reply)
	case *kvoncev1.Request_Register:
		return h.register(caller, kind.Register, reply)
	case *kvoncev1.Request_Close:
		return h.closeClient(caller, kind.Close, reply)
	case *kvoncev1.Request_Unregistered:
		return h.unregistered(caller, r, reply)
	case *kvoncev1.Request_Read:
		return h.read(caller.Credentials, kind.Read, reply)
	}
	return missingOrUnknownKind("request", r)
}
