package convert

import (
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Code converts a protocol code.
func Code(c kvoncev1.Code) consume.Code { return consume.Code(c.String()) }

// Outcome converts a protocol outcome. REFUSED maps to Unknown, because it describes only the
// last attempt.
func Outcome(decision kvoncev1.Outcome) consume.Outcome {
	switch decision {
	case kvoncev1.Outcome_APPLIED:
		return consume.Applied
	case kvoncev1.Outcome_NOT_APPLIED:
		return consume.NotApplied
	}
	return consume.Unknown
}

// Error converts a failure response into an error with the given outcome.
func Error(op string, node string, r *kvoncev1.Response, o consume.Outcome) *consume.Error {
	e := &consume.Error{
		Op: op, Code: Code(r.GetCode()), Outcome: o, Message: r.GetMessage(), Limit: r.GetLimit(),
		RetryAfter: time.Duration(r.GetRetryAfterMs()) * time.Millisecond, Meta: Meta(node, r),
		Quota: r.GetQuota(), User: r.GetUser(), Key: string(r.GetKey()),
	}
	if r.GetPaused() {
		return consume.NewHeldError(*e, consume.ErrPaused)
	}
	if isUnknownCommandOf0110(r) {
		e.Code = Code(kvoncev1.Code_UNKNOWN_COMMAND)
		e.Message += "; if the node is older than this client, upgrade all members ('kvclient status' shows their versions)"
	}
	return e
}
