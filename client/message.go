package client

import (
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/wire/codes"
	"github.com/kvonce/kvonce/internal/wire/keycheck"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// MaxPayloadBytes is how much of a message body a dead letter stores by default. The cluster
// setting inbox_payload_bytes changes the limit.
const MaxPayloadBytes = 64 << 10

func fingerprintOf(m *Message) []byte {
	if len(m.Fingerprint) > 0 {
		return m.Fingerprint
	}
	sum := sha256.Sum256(m.Body)
	return sum[:]
}

func deliveryOf(m *Message) *kvoncev1.Delivery {
	return &kvoncev1.Delivery{Fingerprint: fingerprintOf(m), Entity: []byte(m.Entity), Sequence: m.Sequence,
		CorrelationId: label.Text(m.CorrelationID)}
}

func logArgs(m *Message, args ...any) []any { return label.LogArgs(m.Key, m.CorrelationID, args...) }

// payloadOf returns the prefix of the body that is stored in a dead letter.
func payloadOf(m *Message, limit int) []byte { return m.Body[:min(len(m.Body), limit)] }

// Inbox errors, for use with [errors.Is].
var (
	// ErrInProgress means that another worker holds the message. Do not acknowledge it: it must be
	// redelivered if that worker fails.
	ErrInProgress = codes.Sentinel("ErrInProgress", "message is in progress")
	// ErrFenced means that the fencing token is stale: another worker has taken over the message.
	ErrFenced = codes.Sentinel("ErrFenced", "grant is no longer held")
	// ErrNotExtended means that a renewed lease would outlast the idempotency window, that the
	// message is stopped, or that another message of its entity has started.
	ErrNotExtended = codes.Sentinel("ErrNotExtended", "lease cannot be extended")
	// ErrNotGivenUp means that [GiveUp] failed, because an earlier attempt may have had a side
	// effect.
	ErrNotGivenUp = codes.Sentinel("ErrNotGivenUp", "message cannot be permanently rejected")
	// ErrNotRun means that [Consumer.ProcessBatch] skipped the message, because an earlier one of its
	// entity needs a retry. Do not acknowledge it.
	ErrNotRun = codes.Sentinel("ErrNotRun", "message was not run")
	// ErrInboxFull means that an inbox quota is exhausted. The error's message names the setting.
	ErrInboxFull = codes.Sentinel("ErrInboxFull", "inbox is full")
)

// MessageError reports that the cluster declined a call because of the message's state.
type MessageError struct {
	err *Error
	// Key is the message key.
	Key string
	// Until is the earliest local time at which the lease expires. It is set only for
	// [ErrInProgress] and [ErrNotExtended].
	Until time.Time
	// Since is an upper bound, by the local clock, on the time at which the message entered its
	// state. It is zero if the message has no record.
	Since time.Time
	// Fence and Attempts are the latest grant's fencing token and attempt number.
	Fence, Attempts uint64

	sameSequence bool
}

// Error returns the text of the underlying [*Error].
func (e *MessageError) Error() string { return e.err.Error() }

// Unwrap returns the underlying [*Error], which has the code and outcome.
func (e *MessageError) Unwrap() error { return e.err }

// inboxResponse is the response to an inbox call.
type inboxResponse engine.Reply

func (r *inboxResponse) result() *kvoncev1.InboxResult { return r.Response.GetCommand().GetInbox() }

// leaseRemaining returns the cluster time that was left on the lease when the response was
// generated.
func (r *inboxResponse) leaseRemaining() time.Duration {
	return time.Duration(r.result().GetUntilMs()-min(r.result().GetUntilMs(), r.Response.GetClusterTimeMs())) * time.Millisecond
}

// failure converts the response's message status into an error, or returns nil on success.
func (r *inboxResponse) failure(op string, m *Message) error {
	i := r.result()
	standing, ok := i.GetStatus().Standing()
	if !ok {
		return r.checkSuccess(op)
	}
	e := &MessageError{Key: m.Key, Fence: i.GetFence(), Attempts: i.GetAttempts(), err: &Error{Op: op, Code: statusCode(i.GetStatus()),
		Outcome: convert.Outcome(standing.Outcome), Message: standing.Message, Meta: convert.Meta(r.Node, r.Response)}}
	e.sameSequence = i.GetSameSequence()
	if i.GetStopped() {
		e.err.Message = kvoncev1.StoppedMessage
		e.err = consume.NewHeldError(*e.err, ErrStopped)
	}
	now := time.Now()
	switch i.GetStatus() {
	case kvoncev1.InboxResult_IN_PROGRESS:
		e.err.RetryAfter = r.leaseRemaining()
		e.Until = now.Add(r.leaseRemaining())
	case kvoncev1.InboxResult_NOT_EXTENDED:
		e.Until = now.Add(r.leaseRemaining())
	case kvoncev1.InboxResult_FENCED:
		if r.Lost != nil { // An earlier request may have completed the message, and its record may have expired since then.
			e.err.Outcome = Unknown
		}
	}
	if since := i.GetSinceMs(); since > 0 {
		e.Since = now.Add(-time.Duration(r.Response.GetClusterTimeMs()-min(since, r.Response.GetClusterTimeMs())) * time.Millisecond)
	}
	return e
}

// checkSuccess returns an error unless the status is known to mean success for op. Otherwise an
// unrecognized status from a newer node could make the client acknowledge a message that was never
// processed.
func (r *inboxResponse) checkSuccess(op string) error {
	status, ok := r.result().GetStatus(), r.completed()
	switch status {
	case kvoncev1.InboxResult_GRANTED:
		ok = op == "begin" || op == "extend"
	case kvoncev1.InboxResult_ABANDONED:
		ok = op == "abandon" || op == "release"
	case kvoncev1.InboxResult_CHANGED:
		ok = op == "attach"
	}
	if ok {
		return nil
	}
	return &Error{Op: op, Code: CodeUnknownStatus, Outcome: Unknown, Meta: convert.Meta(r.Node, r.Response),
		Message: fmt.Sprintf("unexpected inbox status %v; upgrade the client", status)}
}

// completed reports whether the message has been applied, by this call or an earlier one.
func (r *inboxResponse) completed() bool {
	switch r.result().GetStatus() {
	case kvoncev1.InboxResult_PROCESSED, kvoncev1.InboxResult_DUPLICATE, kvoncev1.InboxResult_DUPLICATE_RESULT_GONE:
		return true
	}
	return false
}

// receipt returns the zero Receipt unless the message is completed.
func (r *inboxResponse) receipt() Receipt {
	if !r.completed() {
		return Receipt{}
	}
	i := r.result()
	return Receipt{Duplicate: i.GetStatus() != kvoncev1.InboxResult_PROCESSED, Result: i.GetResult(),
		ResultGone: i.GetStatus() == kvoncev1.InboxResult_DUPLICATE_RESULT_GONE,
		Txn:        convert.Result(r.Node, r.Response), Attempts: i.GetAttempts()}
}

// wantsPayload reports whether a new dead letter lacks the message's body.
func (r *inboxResponse) wantsPayload(m *Message) bool {
	return r.result().GetWantsPayload() && len(m.Body) > 0
}

// payloadLimit returns how many bytes of a body to send for a dead letter.
func (r *inboxResponse) payloadLimit() int {
	return int(min(r.result().GetPayloadLimit(), inboxlimits.PayloadBytes))
}

// checkKey applies the rules of [Message.Validate] that the cluster does not. It accepts such keys so
// that operators can name the stored ones.
func checkKey(op string, m *Message) error {
	problem := keycheck.Problem(m.Key, m.Entity)
	if problem == "" {
		return nil
	}
	return &Error{Op: op, Code: convert.Code(kvoncev1.Code_INVALID_ARGUMENT), Outcome: NotApplied, Message: problem}
}
