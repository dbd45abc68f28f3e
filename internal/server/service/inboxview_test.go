package service

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// inboxAfter returns an inbox to which the given calls have been applied, for the consumer
// "payments".
func inboxAfter(t *testing.T, calls ...inbox.Call) *inbox.Inbox {
	box := inbox.New()
	limits := &inbox.Limits{Records: 100, Bytes: 1 << 30, Consumers: 10, Entities: 10, Letters: 100, ResultBytes: 1 << 20,
		PayloadBytes: 1 << 20, Retention: 1000}
	for i := range calls {
		calls[i].ConsumerKey = consumerOf([]byte("payments"))
		d := box.Decide(inbox.Moment{Time: 5}, limits, &calls[i])
		require.Nil(t, d.Problem)
		if d.Run {
			require.Nil(t, d.Ran(limits, calls[i].Result, nil, true))
		}
		box.Commit(&d.Change)
	}
	return box
}

func processed(message, fingerprint string) inbox.Call {
	return inbox.Call{Kind: inbox.Process, Key: inbox.Key{Message: message}, Fingerprint: fingerprint}
}

func listDeadLetters(box *inbox.Inbox, query *kvoncev1.ListDeadLetters) ([]*kvoncev1.DeadLetter, bool) {
	var out kvoncev1.InboxView
	more := (&scan{box: box}).deadLetters(consumerOf([]byte("payments")), query, &out)
	return out.GetDeadLetters(), more
}

// A page ends before the response exceeds the stream's size limit, and the next page continues
// where the previous one ended.
func TestDeadLetterPagesAreLimitedInSize(t *testing.T) {
	var calls []inbox.Call
	for _, key := range []string{"a", "b", "c"} {
		other := processed(key, "other")
		other.Payload, other.PayloadBytes = bytes.Repeat([]byte("x"), 600<<10), 600<<10
		calls = append(calls, processed(key, ""), other)
	}
	box := inboxAfter(t, calls...)
	query := &kvoncev1.ListDeadLetters{Payloads: true}
	for i, key := range []string{"a", "b", "c"} {
		list, more := listDeadLetters(box, query)
		require.Len(t, list, 1)
		require.Equal(t, key, string(list[0].GetMessageKey()))
		require.Equal(t, i < 2, more)
		query.AfterMessageKey, query.AfterFingerprint = list[0].GetMessageKey(), list[0].GetFingerprint()
	}
	query = &kvoncev1.ListDeadLetters{}
	list, more := listDeadLetters(box, query)
	require.Len(t, list, 3)
	require.False(t, more)
}

// The list for one message key includes a dead letter whose fingerprint is empty.
func TestListDeadLettersFiltersByMessageKey(t *testing.T) {
	box := inboxAfter(t, processed("a", "1"), processed("a", ""), processed("a", "2"), processed("b", ""), processed("b", "1"))
	query := &kvoncev1.ListDeadLetters{MessageKey: []byte("a"), Limit: 1}
	var found []string
	for more := true; more; {
		var list []*kvoncev1.DeadLetter
		list, more = listDeadLetters(box, query)
		require.Len(t, list, 1)
		found = append(found, string(list[0].GetFingerprint()))
		query.AfterMessageKey, query.AfterFingerprint = list[0].GetMessageKey(), list[0].GetFingerprint()
	}
	require.Equal(t, []string{"", "2"}, found)
}

func TestListingSingleConsumerRequiresExactName(t *testing.T) {
	box := inboxAfter(t, processed("a", ""))
	list, _ := listConsumers(box, consumerOf([]byte("payments")), &kvoncev1.ListConsumers{Only: true})
	require.Len(t, list, 1)
	require.EqualValues(t, 1000, list[0].GetSpans().GetRetentionMs())
	for _, other := range []string{"pay", "q"} {
		list, _ = listConsumers(box, consumerOf([]byte(other)), &kvoncev1.ListConsumers{Only: true})
		require.Empty(t, list)
	}
	list, _ = listConsumers(box, consumerOf([]byte("pay")), &kvoncev1.ListConsumers{})
	require.Len(t, list, 1)
}
