package transport

import "github.com/kvonce/kvonce/transport/kvoncev1"

// precheck returns a rejection if the request fails the transport's own checks, and nil otherwise.
// The request's fields are validated later, by the backend.
func (s *Server) precheck(c Caller, r *kvoncev1.Request) *kvoncev1.Response {
	switch r.GetKind().(type) {
	case nil:
		return rejectKindless(r)
	case *kvoncev1.Request_Write, *kvoncev1.Request_Cancel, *kvoncev1.Request_Touch, *kvoncev1.Request_Close:
		if c.ClientID == 0 {
			return reject(kvoncev1.Code_INVALID_ARGUMENT, "request: this operation requires a client ID in the hello")
		}
	}
	if s.isDraining() {
		return reject(kvoncev1.Code_SHUTTING_DOWN, "the node is shutting down")
	}
	if m := r.GetRegister(); m != nil {
		return LimitRegistration(s.backend, s.pools, c, m)
	}
	return nil
}

// rejectKindless rejects a request in which this version sees no kind. The kind of a later version
// is decoded as an unknown field.
func rejectKindless(r *kvoncev1.Request) *kvoncev1.Response {
	if len(r.ProtoReflect().GetUnknown()) == 0 {
		return reject(kvoncev1.Code_INVALID_ARGUMENT, "request: kind is missing")
	}
	return reject(kvoncev1.Code_UNKNOWN_COMMAND,
		"request is of an unknown kind; if the client is newer than the node, upgrade all members")
}

func reject(c kvoncev1.Code, message string) *kvoncev1.Response {
	return &kvoncev1.Response{Code: c, Outcome: kvoncev1.Outcome_REFUSED, Message: message}
}

// withoutResult returns a replacement for a response that is too large to send. The result is not
// dropped silently: the code is ANSWER_GONE, and the outcome is preserved.
func withoutResult(r *kvoncev1.Response, limit int) *kvoncev1.Response {
	return &kvoncev1.Response{
		Tag:           r.GetTag(),
		Code:          kvoncev1.Code_ANSWER_GONE,
		Outcome:       r.GetOutcome(),
		Message:       "the response exceeds the maximum message size",
		Replayed:      r.GetReplayed(),
		Index:         r.GetIndex(),
		Term:          r.GetTerm(),
		ClusterTimeMs: r.GetClusterTimeMs(),
		Limit:         uint64(limit),
	}
}
