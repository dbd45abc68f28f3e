package transport

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var errConnectionsFull = status.Error(codes.Unavailable, budget.ConnectionsFull)

// operatorRecognizer is an optional Backend interface. Without it, a server at its connection limit
// serves only the Cluster and health services on new connections.
type operatorRecognizer interface {
	// FromOperator reports whether a request may come from an operator's command. For a nil
	// request, it judges only the caller. It must not block.
	FromOperator(Caller, *kvoncev1.Request) bool
}

func (s *Server) fromOperator(c Caller, r *kvoncev1.Request) bool {
	b, ok := s.backend.(operatorRecognizer)
	return ok && b.FromOperator(c, r)
}

// startOn passes a request to start, unless an application has sent it on a spare connection. Every
// request of a session passes through it.
func (s *Server) startOn(conn *budget.Conn, c Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	switch {
	case !conn.Spare():
		s.start(c, r, reply)
	case !s.fromOperator(c, r):
		conn.Reject()
		out := reject(kvoncev1.Code_BUSY, budget.ConnectionsFull)
		out.RetryAfterMs = uint64(registrationRetryAfter.Milliseconds())
		reply(out)
	case r.GetRead() != nil: // An application's read looks the same, so it must not hold the slot.
		s.start(c, r, reply)
	default:
		conn.Begin(true)
		s.start(c, r, func(out *kvoncev1.Response) { conn.End(true); reply(out) })
	}
}
