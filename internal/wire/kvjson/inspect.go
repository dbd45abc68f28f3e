package kvjson

import (
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// LockEntry returns the object for a lock's holder or waiter.
func LockEntry(e *kvoncev1.LockEntry) Object {
	o := Object{"token": e.GetToken(), "held": e.GetHeld()}
	o.Bytes("name", e.GetName())
	o.Bytes("key", e.GetKey())
	if e.GetClientId() != 0 {
		o["client_id"], o["client_name"] = decimal(e.GetClientId()), e.GetClientName()
	}
	return o
}

// ClientView returns the object for the details of a client. Sequence numbers are strings, because
// a parser that rounds them would attribute an outcome to the wrong request.
func ClientView(v *kvoncev1.ClientView) Object {
	c := v.GetInfo()
	o := Object{"id": decimal(c.GetId()), "state": strings.ToLower(v.GetState().String()),
		"responses": arrayOf(v.GetResponses(), storedResponse), "verdicts": arrayOf(v.GetVerdicts(), verdictRange),
		"locks": arrayOf(v.GetLocks(), LockEntry), "ephemeral_keys": arrayOf(v.GetEphemeralKeys(), ephemeralKey)}
	if c.GetFirstOutstanding() != 0 {
		o["first_outstanding"] = decimal(c.GetFirstOutstanding())
	}
	if v.GetState() == kvoncev1.ClientView_REGISTERED {
		o["name"], o["user"], o["ttl_ms"], o["idle_ms"] = c.GetName(), c.GetUser(), c.GetTtlMs(), c.GetIdleMs()
	}
	return o
}

func storedResponse(r *kvoncev1.StoredResponse) Object {
	return Object{"sequence": decimal(r.GetSequence()), "outcome": strings.ToLower(r.GetOutcome().String()),
		"bytes": r.GetBytes(), "term": r.GetTerm()}
}

func verdictRange(v *kvoncev1.VerdictRange) Object {
	o := Object{"from": decimal(v.GetFirst()), "outcome": strings.ToLower(v.GetOutcome().String())}
	if v.GetLast() != 0 {
		o["to"] = decimal(v.GetLast())
	}
	return o
}

func ephemeralKey(key []byte) Object {
	o := Object{}
	o.Bytes("key", key)
	return o
}

func decimal(n uint64) string { return strconv.FormatUint(n, 10) }

// arrayOf converts a list to a JSON array, which is never null.
func arrayOf[T any](list []T, object func(T) Object) []Object {
	out := make([]Object, len(list))
	for i, x := range list {
		out[i] = object(x)
	}
	return out
}
