package service

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/internal/wire/forwarding"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// formerLeaderGrace is how long a follower waits for the last responses of a former leader. One that
// has transferred its leadership still responds, and a frozen one never does.
const formerLeaderGrace = 250 * time.Millisecond

var errLeaderChanged = errors.New("the leader changed")

// leaderLink holds the stream over which a follower forwards the requests of its client sessions.
type leaderLink struct {
	// forwarded counts the requests that the leader has responded to.
	forwarded atomic.Uint64

	mu     sync.Mutex
	link   *forwarding.Link
	leader string
	// current is done when the link must take no more requests. The retire function ends it.
	current context.Context
	retire  context.CancelFunc
}

// forwardingTarget returns the leader to which a request from the client port must be forwarded, or
// "" if this node handles it. A follower forwards only if the client asks for it. The leader never
// forwards such a request again, so it takes at most one hop.
func (h *requestHandler) forwardingTarget(r *kvoncev1.Request) string {
	if !r.GetForward() || r.GetRead() != nil {
		return ""
	}
	isLeader := h.replica.Leads() == nil
	if isLeader || h.replica.Closed() {
		return ""
	}
	return h.leaderForRequests()
}

// forwardInOrder charges a request to its caller on this node too, and queues it for the leader.
func (h *requestHandler) forwardInOrder(leader string, c transport.Caller, r *kvoncev1.Request, reply replyFunc) {
	reply, err := h.takeShare(c.Credentials, r, reply)
	if err != nil {
		reply(h.rejection(err))
		return
	}
	m, cluster := callFor(c, r), h.replica.View().ClusterID()
	m.Incarnation = cluster[:]
	h.linkTo(leader).Send(m, func(out *kvoncev1.Response, err error) {
		if err != nil {
			reply(h.rejection(forwardingError(err)))
			return
		}
		h.leaderLink.forwarded.Add(1)
		if out.GetOutcome() != kvoncev1.Outcome_REFUSED {
			out.Leader = &kvoncev1.Leader{NodeId: leader} // This node may not have applied the request yet.
		}
		if out.GetCode() == kvoncev1.Code_SHUTTING_DOWN {
			// The client would leave this node, which stays available.
			out.Code, out.Message = kvoncev1.Code_NOT_READY, "the leader is shutting down"
		}
		reply(out)
	})
}

// forwardingError converts the error of a link. Only a request that was never sent is refused.
func forwardingError(err error) error {
	switch {
	case !errors.Is(err, forwarding.ErrNotSent), errors.Is(err, replica.ErrNotReady):
		return err
	case errors.Is(err, forwarding.ErrTooLarge):
		return replica.ErrTooLarge
	}
	return fmt.Errorf("%w: %v", replica.ErrNotReady, err)
}

// linkTo returns the link to a leader, and opens it if necessary.
func (h *requestHandler) linkTo(leader string) *forwarding.Link {
	l := &h.leaderLink
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.link != nil {
		if l.leader == leader && l.current.Err() == nil && !l.link.Failed() {
			return l.link
		}
		l.retire()
	}
	ctx, fail := context.WithCancelCause(context.Background())
	link := forwarding.NewLink(ctx)
	current, retire := h.replica.UntilNextLeader(context.Background())
	stop := context.AfterFunc(current, func() { time.AfterFunc(formerLeaderGrace, func() { fail(errLeaderChanged) }) })
	go func() {
		link.Run(func(ctx context.Context) (forwarding.Stream, error) { return h.remotes.OpenForwarding(ctx, leader) })
		stop()
		retire()
	}()
	l.link, l.leader, l.current, l.retire = link, leader, current, retire
	return link
}

// ServeForwarded executes the requests that a follower forwards over a stream.
func (s *Service) ServeForwarded(ctx context.Context, stream forwarding.Stream) error {
	return forwarding.Serve(ctx, stream, &peer{service: s})
}

// Requests implements the Forwarding service.
func (p *peer) Requests(stream kvoncev1.Forwarding_RequestsServer) error {
	return p.service.ServeForwarded(stream.Context(), stream)
}

// Start implements forwarding.Handler.
func (p *peer) Start(m *kvoncev1.CallForRequest, reply replyFunc) {
	h, err := p.handlerFor(m.GetIncarnation())
	if err != nil {
		reply(responseToError(fmt.Errorf("%w: %s", replica.ErrNotReady, status.Convert(err).Message())))
		return
	}
	if m.GetRequest() == nil {
		reply(responseToError(invalid("request", "is missing")))
		return
	}
	p.service.startHere(h, forwardedCaller(m), m.GetRequest(), reply)
}

// Account implements forwarding.Handler.
func (p *peer) Account(c *kvoncev1.Caller) budget.Account {
	budgets := p.service.budgets
	return budgets.ResponseBytes.For(budgets.UserOf(credentialsFrom(c)))
}
