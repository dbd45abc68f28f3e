package client

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Inbox lets operators inspect and resolve messages and manage dead letters and consumers. Its
// reads accept any [ReadOption] and are linearizable by default.
type Inbox struct {
	client *Client
	// If conditional is set, verdicts require this version; see IfVersion.
	version     string
	conditional bool
}

// Inbox returns the inbox administration API.
func (c *Client) Inbox() Inbox { return Inbox{client: c} }

// MessageState is the processing state of a message.
type MessageState string

// Message states.
const (
	MessageInProgress MessageState = "in_progress" // granted to a worker; the lease may be expired
	MessageCompleted  MessageState = "completed"   // applied exactly once
	MessageReleased   MessageState = "released"    // waiting for another attempt
	MessageUncertain  MessageState = "uncertain"   // side effect may have happened; needs an operator
	MessageStale      MessageState = "stale"       // skipped: its entity has a later message
	MessageDead       MessageState = "dead"        // permanently rejected
)

// MessageUnrecorded is reported as the state of a stopped message that has no record.
const MessageUnrecorded MessageState = "unrecorded"

// MessageStates returns all message states.
func MessageStates() []MessageState {
	return []MessageState{MessageInProgress, MessageCompleted, MessageReleased, MessageUncertain, MessageStale, MessageDead}
}

// MessageRecord is a message's inbox record. Durations are in cluster time, as of the read.
type MessageRecord struct {
	Key   string
	State MessageState
	// Age is the time spent in the current state. Known is the time since the key was first seen.
	Age, Known time.Duration
	// Since is when the message entered its state, and CreatedAt when the key was first seen.
	// Unlike the durations, these UTC times include outages. They are zero if unknown, as for any
	// time before the cluster reached feature level 4.
	Since, CreatedAt time.Time
	// StoppedAt is when an operator stopped the message, or zero if it is not stopped.
	StoppedAt time.Time
	// Lease is the time remaining on the latest grant, or 0 if it has expired.
	Lease time.Duration
	// Fence is the latest grant's fencing token; Attempts is the number of grants.
	Fence, Attempts uint64
	// Failures counts the attempts that reported an error, and LastError is the most recent error.
	// Crashes and shutdowns do not count. Completing the message clears LastError.
	Failures  uint64
	LastError string
	// MaybeSent reports that a finished attempt may have reached the downstream system.
	MaybeSent bool
	// External reports whether the work has external side effects. DownstreamKey is the idempotency
	// key for those side effects.
	External      bool
	DownstreamKey string
	// Fingerprint distinguishes different messages with the same key.
	Fingerprint   []byte
	Entity        string
	Sequence      uint64
	CorrelationID string
	// Result is the result stored at completion. ResultGone reports that the stored result has
	// expired.
	Result     []byte
	ResultGone bool
	// CompareFailed reports that the message was completed although a comparison failed; see
	// [RecordFailed]. Unlike the result, it lasts as long as the record.
	CompareFailed bool
	// LostGrants counts the grants that expired without a release and were taken over. Crashes
	// counts those during which the worker ran no other message.
	LostGrants, Crashes uint64
	// Stopped reports that [Inbox.Stop] holds the message. StopReason is the operator's note, and
	// StopAge is the time since the stop.
	Stopped    bool
	StopReason string
	StopAge    time.Duration
	// Version is the argument for [Inbox.IfVersion].
	Version string
}

// Message returns a message's record, or [ErrNotFound] if there is none and the message is not
// stopped.
func (x Inbox) Message(ctx context.Context, consumer, key string, options ...ReadOption) (MessageRecord, error) {
	const op = "inbox message"
	r, err := x.query(ctx, op, options, &kvoncev1.InboxRead{Consumer: []byte(consumer),
		Kind: &kvoncev1.InboxRead_Message{Message: &kvoncev1.GetMessage{MessageKey: []byte(key)}}})
	if err != nil {
		return MessageRecord{}, err
	}
	found := slices.Concat(r.GetRead().GetInbox().GetMessages(), r.GetRead().GetInbox().GetStopped())
	if len(found) == 0 {
		return MessageRecord{}, notFound(op, "message not found")
	}
	return messageRecordOf(found[0], r.GetClusterTimeMs()), nil
}

// Messages iterates over a consumer's messages that have been in state s for at least minAge,
// oldest first. It reads in pages and stops after an error.
func (x Inbox) Messages(ctx context.Context, consumer string, s MessageState, minAge time.Duration, options ...ReadOption) iter.Seq2[MessageRecord, error] {
	return x.FindMessages(ctx, consumer, s, InboxFilter{MinAge: minAge}, options...)
}

func messageRecordOf(m *kvoncev1.MessageRecord, now uint64) MessageRecord {
	r := MessageRecord{
		Key: string(m.GetMessageKey()), State: MessageState(strings.ToLower(m.GetState().String())),
		Age: between(m.GetSinceMs(), now), Known: between(m.GetCreatedMs(), now), Lease: between(now, m.GetLeaseUntilMs()),
		Since: wallTime(m.GetSinceUnixMs()), CreatedAt: wallTime(m.GetCreatedUnixMs()), StoppedAt: wallTime(m.GetStoppedUnixMs()),
		Fence: m.GetFence(), Attempts: m.GetAttempts(), External: m.GetExternal(), DownstreamKey: m.GetDownstreamKey(),
		Failures: m.GetFailures(), LastError: m.GetLastError(), MaybeSent: m.GetMaybeSent(),
		Fingerprint: m.GetFingerprint(), Entity: string(m.GetEntity()), Sequence: m.GetSequence(),
		CorrelationID: m.GetCorrelationId(), Result: m.GetResult(), ResultGone: m.GetResultGone(),
		LostGrants: m.GetLostGrants(), Crashes: m.GetCrashes(), Version: m.GetVersion(),
		CompareFailed: m.GetCompareFailed(),
	}
	if m.GetStopped() {
		r.Stopped, r.StopReason, r.StopAge = true, m.GetStopReason(), between(m.GetStoppedMs(), now)
	}
	if m.GetState() == kvoncev1.MessageRecord_STATE_UNSPECIFIED {
		r.State = MessageUnrecorded
	}
	return r
}

// wallTime converts Unix milliseconds to UTC. It returns the zero time for 0, which means unknown.
func wallTime(unixMs uint64) time.Time {
	if unixMs == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(unixMs)).UTC()
}

// between returns the duration between two cluster times, which are given in milliseconds. It
// returns 0 if the second time is earlier than the first.
func between(from, to uint64) time.Duration {
	return time.Duration(to-min(from, to)) * time.Millisecond
}

// ResolveApplied records that an uncertain message's side effect happened. Later deliveries receive
// the given result, and a worker that still has a grant can no longer complete the message.
//
// A message that is held by [Inbox.Stop] can be resolved in any unfinished state, or without a
// record. Otherwise the call returns [ErrRefused] if the message is not uncertain, and
// [ErrNotFound] if it has no record. It also returns ErrRefused while the message is leased. A
// message cannot be resolved twice, so if the outcome of this call is unknown, check its state with
// [Inbox.Message].
func (x Inbox) ResolveApplied(ctx context.Context, consumer, key string, result []byte) (Meta, error) {
	return x.resolve(ctx, consumer, key, &kvoncev1.Resolve{Verdict: kvoncev1.Resolve_WAS_APPLIED, Result: result})
}

// ResolveNotApplied records that an uncertain message's side effect did not happen, so the message
// is processed on its next delivery. The errors are the same as for [Inbox.ResolveApplied].
func (x Inbox) ResolveNotApplied(ctx context.Context, consumer, key string) (Meta, error) {
	return x.resolve(ctx, consumer, key, &kvoncev1.Resolve{Verdict: kvoncev1.Resolve_WAS_NOT_APPLIED})
}

// ResolveDead permanently rejects an uncertain message and dead-letters it with a reason of at most
// 1,024 bytes. Errors are as for [Inbox.ResolveApplied].
func (x Inbox) ResolveDead(ctx context.Context, consumer, key, reason string) (Meta, error) {
	return x.resolve(ctx, consumer, key, &kvoncev1.Resolve{Verdict: kvoncev1.Resolve_GIVEN_UP, Reason: reason})
}

func (x Inbox) resolve(ctx context.Context, consumer, key string, r *kvoncev1.Resolve) (Meta, error) {
	if !utf8.ValidString(r.GetReason()) {
		return Meta{}, invalidField("resolve", "the reason is not valid UTF-8")
	}
	return x.change(ctx, "resolve", &kvoncev1.InboxCall{Consumer: []byte(consumer), MessageKey: []byte(key),
		Kind: &kvoncev1.InboxCall_Resolve{Resolve: r}})
}

// Stats returns inbox usage across all consumers.
func (x Inbox) Stats(ctx context.Context, options ...ReadOption) (*kvoncev1.InboxStats, error) {
	r, err := x.query(ctx, "inbox stats", options, &kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Stats{Stats: &kvoncev1.GetInboxStats{}}})
	return r.GetRead().GetInbox().GetStats(), err
}

// change sends an inbox call that modifies state, as an ordinary exactly-once write.
func (x Inbox) change(ctx context.Context, op string, m *kvoncev1.InboxCall) (Meta, error) {
	cmd, err := x.verdict(op, m)
	if err != nil {
		return Meta{}, err
	}
	r, err := x.client.submit(ctx, cmd)
	return r.Meta, err
}

func (x Inbox) query(ctx context.Context, op string, options []ReadOption, request *kvoncev1.InboxRead) (*kvoncev1.Response, error) {
	o := readOptionsOf(options)
	o.read.Kind = &kvoncev1.Read_Inbox{Inbox: request}
	_, r, err := x.client.read(ctx, op, o)
	return r, err
}

// listing reads an inbox list one page at a time. W is the protobuf element type, and T is the type
// returned to the caller.
type listing[W, T any] struct {
	op string
	// after builds a request for the next page: up to limit elements that follow the element passed
	// as last. For the first page, that element is the zero value.
	after    func(last W, limit uint64) *kvoncev1.InboxRead
	elements func(*kvoncev1.InboxView) []W
	// convert converts an element. Durations are computed relative to the now argument, which is a
	// cluster time.
	convert func(element W, now uint64) T
	// cursor converts the position that a node returns for a filter to an argument for after.
	cursor func(*kvoncev1.InboxCursor) W
}

func (l listing[W, T]) read(ctx context.Context, x Inbox, options []ReadOption) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var last W
		o := readOptionsOf(options)
		remaining := o.limit
		for {
			r, err := x.query(ctx, l.op, options, l.after(last, remaining))
			if err != nil {
				var none T
				yield(none, err)
				return
			}
			if o.onPage != nil {
				o.onPage(r.GetClusterTimeMs())
			}
			view := r.GetRead().GetInbox()
			page := l.elements(view)
			for _, last = range page {
				if !yield(l.convert(last, r.GetClusterTimeMs()), nil) {
					return
				}
			}
			next := view.GetNext()
			if !r.GetRead().GetMore() || (len(page) == 0 && next == nil) || (remaining > 0 && uint64(len(page)) == remaining) {
				return
			}
			if next != nil {
				last = l.cursor(next)
			}
			remaining -= min(remaining, uint64(len(page)))
		}
	}
}

func notFound(op, message string) error {
	return &Error{Op: op, Code: CodeNotFound, Outcome: NotApplied, Message: message}
}

func invalidField(op, message string) error {
	return &Error{Op: op, Code: convert.Code(kvoncev1.Code_INVALID_ARGUMENT), Outcome: NotApplied, Message: message}
}
