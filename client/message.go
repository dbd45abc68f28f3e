package client

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/inboxlimits"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// MaxPayloadBytes is how much of a message body a dead letter stores by default. The cluster
// setting inbox_payload_bytes changes the limit.
const MaxPayloadBytes = 64 << 10

// Message is a message delivered by a queue.
type Message struct {
	// Key is the deduplication key, of at most 4,096 bytes. Use a business key such as
	// "order-9527/payment", or an ID that the producer reuses when it retries. Never use a broker's
	// delivery ID or log offset: those change when a message is republished or moved to another
	// queue, so it would be applied twice.
	Key string
	// Body is the content. The cluster receives only a prefix, and only for a dead letter.
	Body []byte
	// Fingerprint, of at most 64 bytes, distinguishes different messages with the same key. The
	// default is the SHA-256 of Body. Set it if the same message can have different encodings.
	Fingerprint []byte
	// Entity and Sequence put messages in order, using sequence numbers that the producer assigns.
	// A message is stale, and is never applied, unless its Sequence is higher than the last
	// sequence number applied for its entity. An empty Entity disables ordering. Always set
	// Sequence together with Entity: if Sequence stays 0, every message after the first is stale,
	// and the client logs a warning.
	Entity   string
	Sequence uint64
	// CorrelationID appears in logs and dead letters. The cluster stores its first 1,024 bytes.
	CorrelationID string
	// Topic is where the message was published: a Kafka topic, a NATS subject, a RabbitMQ routing
	// key or the name of an SQS queue. Headers holds its headers or attributes, and may be nil. The
	// broker adapters set both for the handler. Neither is part of the fingerprint or sent to the
	// cluster.
	Topic   string
	Headers Headers
	// Delivery, if not nil, is how [Consumer.Handle] responds to the queue. Other calls ignore it.
	Delivery Delivery
}

func (m *Message) fingerprint() []byte {
	if len(m.Fingerprint) > 0 {
		return m.Fingerprint
	}
	sum := sha256.Sum256(m.Body)
	return sum[:]
}

func (m *Message) delivery() *kvoncev1.Delivery {
	return &kvoncev1.Delivery{Fingerprint: m.fingerprint(), Entity: []byte(m.Entity), Sequence: m.Sequence, CorrelationId: sanitizeText(m.CorrelationID)}
}

// sanitizeText truncates text to fit a label and removes invalid UTF-8, so that protobuf and the
// cluster accept it.
func sanitizeText(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), inboxlimits.LabelBytes)], "")
}

// logArgs returns the attributes that identify the message in a log, followed by args.
func (m *Message) logArgs(args ...any) []any {
	return append([]any{"key", sanitizeText(m.Key), "correlation", sanitizeText(m.CorrelationID)}, args...)
}

// payload returns the prefix of the body that is stored in a dead letter.
func (m *Message) payload(limit int) []byte { return m.Body[:min(len(m.Body), limit)] }

// Receipt describes a completed message.
type Receipt struct {
	// Duplicate reports that the message was completed by another delivery, or by an earlier
	// attempt of this call.
	Duplicate bool
	// Result is the handler's result, or the value given to [RecordResult].
	Result []byte
	// ResultGone reports that Result and the results in Txn have expired.
	ResultGone bool
	// Txn is the original transaction's result. All fields of its Meta except Revision describe the
	// current call.
	Txn TxnResult
	// Attempts is the number of grants issued for the message.
	Attempts uint64
}

// Inbox errors, for use with [errors.Is].
var (
	// ErrInProgress means that another worker holds the message. Do not acknowledge it: it must be
	// redelivered if that worker fails.
	ErrInProgress = named("ErrInProgress", "message is in progress")
	// ErrConflict means that the key is already recorded with a different fingerprint. The
	// conflicting message is dead-lettered.
	ErrConflict = named("ErrConflict", "message key belongs to another message")
	// ErrStale means that a message with the same entity and an equal or higher sequence number was
	// already applied. The stale message will never be applied.
	ErrStale = named("ErrStale", "message is stale")
	// ErrUncertain means that the message may have had an external side effect. It does not run
	// again until an operator resolves it.
	ErrUncertain = named("ErrUncertain", "message is uncertain")
	// ErrDead means that the message was permanently rejected and dead-lettered.
	ErrDead = named("ErrDead", "message was permanently rejected")
	// ErrFenced means that the fencing token is stale: another worker has taken over the message.
	ErrFenced = named("ErrFenced", "grant is no longer held")
	// ErrNotExtended means that a renewed lease would outlast the idempotency window, that the
	// message is stopped, or that another message of its entity has started.
	ErrNotExtended = named("ErrNotExtended", "lease cannot be extended")
	// ErrNotGivenUp means that [GiveUp] failed, because an earlier attempt may have had a side
	// effect.
	ErrNotGivenUp = named("ErrNotGivenUp", "message cannot be permanently rejected")
	// ErrInboxFull means that an inbox quota is exhausted. The error's message names the setting.
	ErrInboxFull = named("ErrInboxFull", "inbox is full")
	// ErrPaused means that an operator has paused the consumer. The error also matches
	// ErrInboxFull, because clients from earlier releases retry on that error.
	ErrPaused = errors.New("consumer is paused")
	// ErrStopped means that an operator holds the message with [Inbox.Stop]. The error also matches
	// ErrInProgress or, when a lease was not renewed, ErrNotExtended.
	ErrStopped = errors.New("message is stopped")
	// ErrAttemptsExhausted means that the message has just reached the limit of [WithMaxAttempts].
	// The error also matches ErrDead.
	ErrAttemptsExhausted = errors.New("attempts exhausted")
	// ErrResultTooLarge means that the result plus the transaction's response exceeds the limit.
	ErrResultTooLarge = named("ErrResultTooLarge", "result is too large")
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
}

// Error returns the text of the underlying [*Error].
func (e *MessageError) Error() string { return e.err.Error() }

// Unwrap returns the underlying [*Error], which has the code and outcome.
func (e *MessageError) Unwrap() error { return e.err }

// inboxResponse is the response to an inbox call.
type inboxResponse struct {
	response *kvoncev1.Response
	node     string
	// sent is when the call's first attempt was sent.
	sent time.Time
	// resent reports that the call was resent as a new request, so an earlier request may have been
	// applied.
	resent bool
}

func (r *inboxResponse) result() *kvoncev1.InboxResult { return r.response.GetCommand().GetInbox() }

// leaseRemaining returns the cluster time that was left on the lease when the response was
// generated.
func (r *inboxResponse) leaseRemaining() time.Duration {
	return time.Duration(r.result().GetUntilMs()-min(r.result().GetUntilMs(), r.response.GetClusterTimeMs())) * time.Millisecond
}

// failure converts the response's message status into an error, or returns nil on success.
func (r *inboxResponse) failure(op string, m *Message) error {
	i := r.result()
	standing, ok := i.GetStatus().Standing()
	if !ok {
		return r.checkSuccess(op)
	}
	e := &MessageError{Key: m.Key, Fence: i.GetFence(), Attempts: i.GetAttempts(), err: &Error{Op: op, Code: statusCode(i.GetStatus()),
		Outcome: outcomeOf(standing.Outcome), Message: standing.Message, Meta: metaOf(r.node, r.response)}}
	if i.GetStopped() {
		e.err.stopped, e.err.Message = true, kvoncev1.StoppedMessage
	}
	now := time.Now()
	switch i.GetStatus() {
	case kvoncev1.InboxResult_IN_PROGRESS:
		e.err.RetryAfter = r.leaseRemaining()
		e.Until = now.Add(r.leaseRemaining())
	case kvoncev1.InboxResult_NOT_EXTENDED:
		e.Until = now.Add(r.leaseRemaining())
	case kvoncev1.InboxResult_FENCED:
		if r.resent { // An earlier request may have completed the message, and its record may have expired since then.
			e.err.Outcome = Unknown
		}
	}
	if since := i.GetSinceMs(); since > 0 {
		e.Since = now.Add(-time.Duration(r.response.GetClusterTimeMs()-min(since, r.response.GetClusterTimeMs())) * time.Millisecond)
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
	return &Error{Op: op, Code: CodeUnknownStatus, Outcome: Unknown, Meta: metaOf(r.node, r.response),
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
		Txn:        resultOf(r.node, r.response), Attempts: i.GetAttempts()}
}

// payloadLimit returns how many bytes of a body to send for a dead letter. Nodes from earlier
// releases do not report their limit, but they truncate any payload that exceeds it.
func (r *inboxResponse) payloadLimit() int {
	if limit := r.result().PayloadLimit; limit != nil {
		return int(min(*limit, inboxlimits.PayloadBytes))
	}
	return inboxlimits.PayloadBytes
}
