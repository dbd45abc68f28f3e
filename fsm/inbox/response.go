package inbox

import (
	"errors"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Status is the result of a call. The constants are named as in the protocol, with the suffix
// "Message" added where a State has the same name. The values are part of the log and snapshot
// format.
type Status byte

const (
	// Processed means that this call applied the message.
	Processed Status = 1
	// Duplicate means that the message was applied earlier. The stored result is returned
	// unchanged.
	Duplicate Status = 2
	// DuplicateResultGone means that the message was applied earlier and its result is unavailable.
	DuplicateResultGone Status = 3
	// Conflict means that a different message has the same key. The message in this call was
	// dead-lettered.
	Conflict Status = 4
	// InProgressMessage means that another worker holds a lease on the message or its entity, which
	// expires at Response.Until, or that the message is stopped.
	InProgressMessage Status = 5
	// StaleMessage means that the entity has already reached or passed the message's sequence
	// number. The message never runs, except as described for [Call.SequenceUnset].
	StaleMessage Status = 6
	// UncertainMessage means that an external side effect may have occurred; see [Resolve].
	UncertainMessage Status = 7
	// CompareFailed means that a comparison in the transaction failed. Nothing was recorded, and
	// the writes of the else branch were rolled back.
	CompareFailed Status = 8
	// Granted means that the caller holds the lease; see Response.Fence and Response.Until.
	Granted Status = 9
	// Fenced means that the caller's fencing token is stale. Nothing changed.
	Fenced Status = 10
	// NotExtended means that the extended lease would outlast the downstream idempotency window,
	// that the message is stopped, or that another message of its entity has started.
	NotExtended Status = 11
	// Abandoned means that the grant was released and the message may be retried.
	Abandoned Status = 12
	// DeadMessage means that the message was permanently rejected.
	DeadMessage Status = 13
	// Changed means that an administrative call succeeded.
	Changed   Status = 14
	numStatus Status = 15
)

// Settled reports whether a delivery with this status needs no retry: the message has been applied,
// is stale or has a dead letter.
func (s Status) Settled() bool {
	switch s {
	case Processed, Duplicate, DuplicateResultGone, StaleMessage, Conflict, DeadMessage:
		return true
	}
	return false
}

// Response is the response to a call and corresponds to InboxResult in the protocol. The response
// to the message's transaction is separate; see [Record.Response].
type Response struct {
	Status Status
	// Fence is the message's current fencing token. If the status is Granted, the token belongs to
	// the caller.
	Fence uint64
	// Until is a cluster time in milliseconds: the lease expiry for Granted and InProgressMessage,
	// or the end of retention for a finished message.
	Until uint64
	// Attempts is the number of grants issued for the message.
	Attempts uint64
	// Since is the cluster time at which the message entered its current state.
	Since uint64
	// Result is the stored result of the message.
	Result []byte
	// Downstream is the idempotency key to send downstream when a grant is for external work; see
	// [Key.Downstream].
	Downstream string
	// WantsPayload reports that a dead letter was written without its payload; see [Attach].
	WantsPayload bool
	// Payload is the stored prefix of a redriven dead letter's body, and PayloadBytes is the body's
	// full size.
	Payload      []byte
	PayloadBytes uint64
	// Failures and MaybeSent hold the values of [Record.Failures] and [Record.EffectUnknown] after
	// the call.
	Failures  uint64
	MaybeSent bool
	// SameSequence reports that the call made the message stale because another message was applied
	// with the same sequence number, which suggests a bug in the producer.
	SameSequence bool
	// LostGrants and Crashes accompany Granted; see [Record.LostGrants].
	LostGrants, Crashes uint64
	// Stopped accompanies InProgressMessage and NotExtended if an operator has stopped the message.
	Stopped bool
	// Resolved accompanies Duplicate if the result comes from an operator's verdict or import.
	Resolved bool
}

// Append appends the canonical encoding of the response to b.
func (a *Response) Append(b []byte) []byte {
	b = append(b, byte(a.Status))
	for _, n := range a.numbers() {
		b = canon.AppendUint(b, *n)
	}
	b = canon.AppendBool(b, a.WantsPayload)
	b = canon.AppendBytes(b, a.Downstream)
	b = canon.AppendBytes(canon.AppendBytes(b, a.Result), a.Payload)
	// Each feature level's fields are omitted unless needed, to keep the encoding of lower levels.
	if a.hasLevel3Fields() || a.hasLevel4Fields() || a.Resolved {
		b = canon.AppendBool(canon.AppendBool(canon.AppendUint(b, a.Failures), a.MaybeSent), a.SameSequence)
	}
	if a.hasLevel4Fields() || a.Resolved {
		b = canon.AppendBool(canon.AppendUint(canon.AppendUint(b, a.LostGrants), a.Crashes), a.Stopped)
	}
	if a.Resolved {
		b = canon.AppendBool(b, true)
	}
	return b
}

func (a *Response) hasLevel3Fields() bool { return a.Failures > 0 || a.MaybeSent || a.SameSequence }

func (a *Response) hasLevel4Fields() bool { return a.LostGrants > 0 || a.Crashes > 0 || a.Stopped }

func (a *Response) numbers() [5]*uint64 {
	return [...]*uint64{&a.Fence, &a.Until, &a.Attempts, &a.Since, &a.PayloadBytes}
}

// DecodeResponse decodes the rest of r as a response. Byte slices in the result alias the input.
func DecodeResponse(r *canon.Reader) *Response {
	a := &Response{Status: Status(r.Byte())}
	for _, n := range a.numbers() {
		*n = r.Uint()
	}
	a.WantsPayload = r.Bool()
	a.Downstream = string(r.Bytes(maxLabelBytes))
	a.Result, a.Payload = r.Bytes(maxBlobBytes), r.Bytes(maxBlobBytes)
	if r.Len() > 0 {
		a.Failures, a.MaybeSent, a.SameSequence = r.Uint(), r.Bool(), r.Bool()
		requireCanonical(r, a.hasLevel3Fields() || r.Len() > 0)
	}
	if r.Len() > 0 {
		a.LostGrants, a.Crashes, a.Stopped = r.Uint(), r.Uint(), r.Bool()
		requireCanonical(r, a.hasLevel4Fields() || r.Len() > 0)
	}
	if r.Len() > 0 {
		a.Resolved = r.Bool()
		requireCanonical(r, a.Resolved)
	}
	if a.Status == 0 || a.Status >= numStatus {
		r.Fail(errors.New("inbox response has an unknown status"))
	}
	return a
}

// responseFor returns a response with the given status that describes r.
func responseFor(status Status, r *Record) Response {
	return Response{Status: status, Fence: r.Fence, Attempts: r.Attempts, Since: r.Since,
		Failures: r.Failures, MaybeSent: r.EffectUnknown()}
}

// waitResponse asks a worker to deliver a message again at the given cluster time. The message's
// record r may be nil.
func waitResponse(r *Record, until uint64) Response {
	a := Response{Status: InProgressMessage}
	if r != nil {
		a = responseFor(InProgressMessage, r)
	}
	a.Until = until
	return a
}

// replayResponse returns the response to a delivery of a message that must not run again.
func replayResponse(r *Record) Response {
	switch {
	case r.State == Uncertain:
		return responseFor(UncertainMessage, r)
	case r.State == Stale:
		return responseFor(StaleMessage, r)
	case r.State == Dead:
		return responseFor(DeadMessage, r)
	case r.ResultGone:
		return responseFor(DuplicateResultGone, r)
	}
	a := responseFor(Duplicate, r)
	a.Result = r.Result
	return a
}
