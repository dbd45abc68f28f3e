package kvoncetest

import (
	"cmp"
	"maps"
	"sync"

	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// LoseNextResponse loses the response to the next write of any Go client. The cluster commits the
// write, and the node then closes its client connections instead of responding. The client retries,
// and gets the stored response, in which Replayed is true. An unregistered write cannot be retried,
// so it fails with an unknown outcome.
//
// Writes include those for locks and messages, also from other goroutines, but not registrations,
// keepalives or HTTP requests. The test fails if no write follows. A consumer with a lease writes
// before its handler runs, so call this inside the handler to lose the response to the commit.
func (c *Cluster) LoseNextResponse() {
	c.t.Helper()
	c.schedule(&loss{method: "LoseNextResponse"})
}

// CrashLeaderBeforeNextResponse is like [Cluster.LoseNextResponse], but the leader crashes between
// committing the write and responding, so the stored response comes from the next leader.
//
// As with [Cluster.CrashLeader], the node stays down. Call [Cluster.Restart] before the next crash,
// unless you want an outage.
func (c *Cluster) CrashLeaderBeforeNextResponse() {
	c.t.Helper()
	c.schedule(&loss{method: "CrashLeaderBeforeNextResponse", crash: true})
}

func (c *Cluster) schedule(l *loss) {
	c.t.Helper()
	if earlier := c.losses.replace(l); earlier != nil && c.ctx.Err() == nil {
		c.t.Errorf("kvoncetest: %s was called while %s was still waiting for a write", l.method, earlier.method)
	}
}

// loss is a request to lose one response.
type loss struct {
	method string
	crash  bool
}

// losses decides which write loses its response.
type losses struct {
	mu      sync.Mutex
	pending *loss
	// latest has each client's highest sequence number. earlier is its copy from when the loss was
	// scheduled, so that a retry of an older write is not mistaken for the next write.
	latest, earlier map[uint64]uint64
}

func (s *losses) replace(l *loss) (previous *loss) {
	s.mu.Lock()
	defer s.mu.Unlock()
	previous, s.pending, s.earlier = s.pending, l, maps.Clone(s.latest)
	return previous
}

// observe records a request, and returns the loss that it may take, if any.
func (s *losses) observe(client uint64, r *kvoncev1.Request) *loss {
	s.mu.Lock()
	defer s.mu.Unlock()
	sequence := r.GetWrite().GetSequence()
	s.latest[client] = max(s.latest[client], sequence)
	if sequence > s.earlier[client] || r.GetUnregistered() != nil {
		return s.pending
	}
	return nil
}

// take returns false if another write has taken the loss.
func (s *losses) take(l *loss) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending != l {
		return false
	}
	s.pending = nil
	return true
}

// lossyBackend serves a node's client port. It embeds the concrete type, because the transport looks
// for optional methods.
type lossyBackend struct {
	*service.Service
	member *member
}

// Do implements transport.Backend.
func (b lossyBackend) Do(caller transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	c := b.member.cluster
	l := c.losses.observe(caller.ClientID, r)
	b.Service.Do(caller, r, func(response *kvoncev1.Response) {
		if l != nil && decided(response) && c.losses.take(l) {
			c.output.printf("%s loses the response to a write", b.member.id)
			if l.crash { // A response names the leader only if this node forwarded the request.
				cmp.Or(c.member(response.GetLeader().GetNodeId()), b.member).crash()
			}
			b.member.process.Load().conns.closeAcceptedAt(b.member.client.address)
		}
		reply(response)
	})
}

// decided reports whether a response is the result of running a write. After any other response, the
// client would send the write again or under a new registration, and nothing would be replayed.
func decided(r *kvoncev1.Response) bool {
	final := r.GetOutcome() == kvoncev1.Outcome_APPLIED || r.GetOutcome() == kvoncev1.Outcome_NOT_APPLIED
	return final && r.GetIndex() > 0 && r.GetCode() != kvoncev1.Code_CLIENT_EXPIRED
}
