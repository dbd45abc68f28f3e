package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// InboxFilter selects messages or dead letters. An item must match every field that is set, so the
// zero value selects all.
type InboxFilter struct {
	// KeyPrefix selects the message keys that start with it.
	KeyPrefix string
	// DownstreamKey selects the message with this downstream key. It may also be a key from
	// [Grant.StepKey].
	DownstreamKey string
	// ErrorText selects the items whose LastError or Text contains it, ignoring case.
	ErrorText string
	// Reason selects the dead letters with this Reason. It cannot be used for messages.
	Reason string
	// MinAge selects the messages whose Age, or the dead letters whose Last, is at least this long.
	MinAge time.Duration
	// Since and Until select the messages whose Since, or the dead letters whose LastAt, is in this
	// range, which excludes Until. An unknown time does not match.
	Since, Until time.Time
}

// wire returns the filter's protocol form. It returns nil for the zero value.
func (f InboxFilter) wire() (*kvoncev1.InboxFilter, error) {
	if f == (InboxFilter{}) {
		return nil, nil
	}
	reason := kvoncev1.DeadLetter_Reason_value[strings.ToUpper(f.Reason)]
	switch {
	case reason == 0 && f.Reason != "":
		return nil, fmt.Errorf("invalid reason %q: must be key_conflict, rejected or resolved", f.Reason)
	case !utf8.ValidString(f.DownstreamKey) || !utf8.ValidString(f.ErrorText):
		return nil, errors.New("the downstream key or error text is not valid UTF-8")
	}
	age, err := milliseconds("minimum age", f.MinAge)
	return &kvoncev1.InboxFilter{KeyPrefix: []byte(f.KeyPrefix), DownstreamKey: f.DownstreamKey, ErrorText: f.ErrorText,
		Reason: kvoncev1.DeadLetter_Reason(reason), MinAgeMs: age,
		SinceUnixMs: unixMs(f.Since), UntilUnixMs: unixMs(f.Until)}, err
}

// unixMs converts a time to Unix milliseconds. Only the zero time becomes 0, which means unset.
func unixMs(t time.Time) uint64 {
	if t.IsZero() {
		return 0
	}
	return uint64(max(1, t.UnixMilli()))
}

// OnPage makes a listing of [Inbox] call f after reading each page. It shows progress even while a
// filter matches nothing.
func OnPage(f func()) ReadOption { return func(o *readOptions) { o.onPage = func(uint64) { f() } } }

// FindMessages iterates over a consumer's messages that are in state s and match the filter, oldest
// first. It reads in pages and stops after an error.
func (x Inbox) FindMessages(
	ctx context.Context, consumer string, s MessageState, f InboxFilter, options ...ReadOption,
) iter.Seq2[MessageRecord, error] {
	const op = "inbox messages"
	state := kvoncev1.MessageRecord_State_value[strings.ToUpper(string(s))]
	if state == 0 {
		return failedListing[MessageRecord](op, fmt.Errorf("invalid state %q: must be one of %q", s, MessageStates()))
	}
	age, ageErr := milliseconds("minimum age", f.MinAge)
	f.MinAge = 0 // the request has its own field for it
	filter, err := f.wire()
	if err = cmp.Or(ageErr, err); err != nil {
		return failedListing[MessageRecord](op, err)
	}
	return listing[*kvoncev1.MessageRecord, MessageRecord]{
		op: op, elements: (*kvoncev1.InboxView).GetMessages, convert: messageRecordOf,
		cursor: func(c *kvoncev1.InboxCursor) *kvoncev1.MessageRecord {
			return &kvoncev1.MessageRecord{SinceMs: c.GetSinceMs(), MessageKey: c.GetMessageKey()}
		},
		after: func(last *kvoncev1.MessageRecord, limit uint64) *kvoncev1.InboxRead {
			return &kvoncev1.InboxRead{Consumer: []byte(consumer), Kind: &kvoncev1.InboxRead_Messages{Messages: &kvoncev1.ListMessages{
				State: kvoncev1.MessageRecord_State(state), MinAgeMs: age, Filter: filter,
				AfterSinceMs: last.GetSinceMs(), AfterMessageKey: last.GetMessageKey(), Limit: limit}}}
		},
	}.read(ctx, x, options)
}

// FindDeadLetters iterates over a consumer's dead letters that match the filter, in key order and
// without payloads. It reads in pages and stops after an error.
func (x Inbox) FindDeadLetters(
	ctx context.Context, consumer string, f InboxFilter, options ...ReadOption,
) iter.Seq2[DeadLetter, error] {
	filter, err := f.wire()
	if err != nil {
		return failedListing[DeadLetter]("dead letters", err)
	}
	return x.deadLetters(ctx, consumer, &kvoncev1.ListDeadLetters{Filter: filter}, options)
}

// failedListing returns an iterator that reports an invalid argument.
func failedListing[T any](op string, err error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var none T
		yield(none, invalidField(op, err.Error()))
	}
}
