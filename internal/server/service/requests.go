package service

import (
	"errors"
	"sync/atomic"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// requestHandler executes client requests against a replica.
type requestHandler struct {
	replica *replica.Replica
	remotes Remotes
	audit   *audit.Log // nil if audit logging is disabled
	// replayed counts the retries that got a stored response.
	replayed atomic.Uint64
	// duplicates counts the responses that were replayed or that reported a duplicate message. A
	// response in both categories is counted once.
	duplicates atomic.Uint64
	// leaderless holds the reason why this node does not know of a leader. It is nil or empty if
	// the reason is unknown.
	leaderless  atomic.Pointer[string]
	unreachable atomic.Pointer[unreachableLeader]
	// delivered counts inbox results by status.
	delivered     deliveryCounters
	consumerCalls consumerCalls
	backlogs      backlogCache
	latency       *latencyHistogram
	tracer        trace.Tracer // nil if tracing is disabled
	keepsTLS      bool         // see Identity.KeepsTLS
	budgets       *budget.Node
	leaderLink    leaderLink
	results       resultWindows
	sharedFrames  sharedFrames
	removing      atomic.Bool // see admitExclusively
	disks         *health.DiskMonitor
	usage         *health.UsageMonitor
}

// Do implements transport.Backend. Every request of a client session enters here.
func (s *Service) Do(c transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	q := s.started.Load()
	if q == nil {
		reply(responseToError(replica.ErrNotReady))
		return
	}
	reply, err := q.reserveResult(c, r.GetUnregistered(), reply)
	if err != nil {
		reply(q.rejection(err))
		return
	}
	q.doOrForward(c, r, reply)
}

// Do starts handling one request. It calls the reply function exactly once.
func (q *requestHandler) Do(c transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	method := methodOf(r)
	reply = q.traced(method, &r.Trace, q.timed(method, q.audited(c, r, reply)))
	reply, err := q.takeShare(c.Credentials, r, reply)
	if err != nil {
		reply(q.rejection(err))
		return
	}
	switch k := r.GetKind().(type) {
	case *kvoncev1.Request_Write:
		err = q.write(c, r, reply)
	case *kvoncev1.Request_Cancel:
		err = q.cancel(c, k.Cancel, reply)
	case *kvoncev1.Request_Touch:
		err = q.keepalive(c, k.Touch.GetProgress(), reply)
	case *kvoncev1.Request_Register:
		err = q.register(c, k.Register, reply)
	case *kvoncev1.Request_Close:
		err = q.closeClient(c, k.Close, reply)
	case *kvoncev1.Request_Unregistered:
		err = q.unregistered(c, r, reply)
	case *kvoncev1.Request_Read:
		err = q.read(c.Credentials, k.Read, reply)
	default:
		err = invalid("request", "is missing or of an unknown kind")
	}
	if err != nil {
		reply(q.rejection(err))
	}
}

// rejection builds the response for a request that failed without a result from the state machine.
// It adds a leader hint if the outcome is REFUSED.
func (q *requestHandler) rejection(err error) *kvoncev1.Response {
	leader := q.replica.Leader()
	if leader == nil && errors.Is(err, replica.ErrNotLeader) {
		err = replica.ErrNotReady // there is no leader to redirect the client to
	}
	out := responseToError(err)
	if out.Outcome == kvoncev1.Outcome_REFUSED {
		out.Leader = leader
	}
	if v := q.replica.View(); v.Initialized() {
		out.ClusterTimeMs = v.Time()
	}
	return out
}

// onResult returns the callback for a proposal. The callback converts the result to a response,
// updates the counters and calls reply.
func (q *requestHandler) onResult(creds access.Credentials, reply func(*kvoncev1.Response)) func(fsm.Result, error) {
	return func(r fsm.Result, err error) {
		if err != nil {
			reply(q.rejection(err))
			return
		}
		if r.Replayed {
			q.replayed.Add(1)
		}
		if r.IsBatch() {
			reply(q.respondToBatch(creds, &r))
		} else {
			reply(q.respond(creds, &r))
		}
	}
}

// respond converts the result of one command, or of one message in a batch, and counts it.
func (q *requestHandler) respond(creds access.Credentials, r *fsm.Result) *kvoncev1.Response {
	return q.respondInto(new(kvoncev1.Response), creds, r)
}

// respondInto overwrites out, so that a batch can reuse it.
func (q *requestHandler) respondInto(out *kvoncev1.Response, creds access.Credentials, r *fsm.Result) *kvoncev1.Response {
	responseInto(out, r)
	if out.Paused && q.replica.View().Inbox().AllPaused() {
		out.Message = allPausedMessage
	}
	q.addClusterLimits(out.GetCommand().GetInbox())
	if r.Replayed || isDuplicate(out.GetCommand().GetInbox().GetStatus()) {
		q.duplicates.Add(1)
	}
	q.withholdOps(creds, r, out.GetCommand())
	q.delivered.count(out, r.Time)
	return out
}
