package client

import (
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// serveInboxReads makes the cluster respond to inbox reads with the output of the view function, at
// cluster time 10,000 ms.
func serveInboxReads(f *fakeCluster, view func(*kvoncev1.InboxRead) (v *kvoncev1.InboxView, more bool)) {
	f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		v, more := view(r.GetRead().GetInbox())
		return fake.Action{Response: &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, ClusterTimeMs: 10_000,
			Result: &kvoncev1.Response_Read{Read: &kvoncev1.ReadResult{Inbox: v, More: more}}}}
	})
}

func all[T any](t *testing.T, list iter.Seq2[T, error]) (found []T) {
	t.Helper()
	for x, err := range list {
		require.NoError(t, err)
		found = append(found, x)
	}
	return found
}

func TestInboxMessageReturnsTheRecord(t *testing.T) {
	f := newFakeCluster(t, 1)
	serveInboxReads(f, func(q *kvoncev1.InboxRead) (*kvoncev1.InboxView, bool) {
		require.Equal(t, "payments", string(q.GetConsumer()))
		if string(q.GetMessage().GetMessageKey()) != "order-1" {
			return &kvoncev1.InboxView{}, false
		}
		return &kvoncev1.InboxView{Messages: []*kvoncev1.MessageRecord{{MessageKey: []byte("order-1"), State: kvoncev1.MessageRecord_UNCERTAIN,
			SinceMs: 9_000, CreatedMs: 4_000, LeaseUntilMs: 12_000, External: true, DownstreamKey: "kvonce-1", Attempts: 2, Fence: 7}}}, false
	})
	x := f.open().Inbox()
	m, err := x.Message(testCtx(t), "payments", "order-1")
	require.NoError(t, err)
	require.Equal(t, MessageRecord{Key: "order-1", State: MessageUncertain, Age: time.Second, Known: 6 * time.Second, Lease: 2 * time.Second,
		External: true, DownstreamKey: "kvonce-1", Attempts: 2, Fence: 7}, m)
	_, err = x.Message(testCtx(t), "payments", "order-2", Serializable())
	require.ErrorIs(t, err, ErrNotFound)
	require.Equal(t, NotApplied, OutcomeOf(err))
	last := f.Requests(func(*kvoncev1.Request) bool { return true })[1]
	require.Equal(t, kvoncev1.Consistency_SERIALIZABLE, last.Request.GetRead().GetConsistency())
}

// Each page starts after the last element of the previous page, and requests no more elements than
// the limit still allows.
func TestInboxListsArePaged(t *testing.T) {
	f := newFakeCluster(t, 1)
	keys := []string{"a", "b", "c", "d", "e"}
	var queries []*kvoncev1.ListMessages
	serveInboxReads(f, func(q *kvoncev1.InboxRead) (*kvoncev1.InboxView, bool) {
		m := q.GetMessages()
		queries = append(queries, m)
		v := &kvoncev1.InboxView{}
		for i, key := range keys {
			fits := len(v.GetMessages()) < 2 && (m.GetLimit() == 0 || uint64(len(v.GetMessages())) < m.GetLimit())
			if key > string(m.GetAfterMessageKey()) && fits {
				v.Messages = append(v.Messages, &kvoncev1.MessageRecord{MessageKey: []byte(key), SinceMs: uint64(i), State: m.GetState()})
			}
		}
		n := len(v.GetMessages())
		return v, n > 0 && string(v.GetMessages()[n-1].GetMessageKey()) != "e"
	})
	x := f.open().Inbox()
	found := func(options ...ReadOption) (names string) {
		queries = nil
		for _, m := range all(t, x.Messages(testCtx(t), "payments", MessageUncertain, time.Hour, options...)) {
			require.Equal(t, MessageUncertain, m.State)
			names += m.Key
		}
		return names
	}
	require.Equal(t, "abcde", found())
	require.Len(t, queries, 3)
	require.Equal(t, "b", string(queries[1].GetAfterMessageKey()))
	require.EqualValues(t, 1, queries[1].GetAfterSinceMs())
	require.EqualValues(t, time.Hour.Milliseconds(), queries[2].GetMinAgeMs())
	require.Equal(t, "abc", found(Limit(3)))
	require.Len(t, queries, 2)
	require.EqualValues(t, 1, queries[1].GetLimit())
	require.Equal(t, "ab", found(Limit(2)))
	require.Len(t, queries, 1)
}

// MessageStates lists every state of the protocol, and Inbox.Messages rejects any other state name.
func TestMessageStatesMatchTheProtocol(t *testing.T) {
	require.Len(t, MessageStates(), len(kvoncev1.MessageRecord_State_name)-1)
	for _, s := range MessageStates() {
		require.NotZero(t, kvoncev1.MessageRecord_State_value[strings.ToUpper(string(s))], "%v", s)
	}
	for _, s := range []MessageState{"", "lost", "state_unspecified"} {
		for _, err := range newFakeCluster(t, 1).open().Inbox().Messages(testCtx(t), "payments", s, 0) {
			require.ErrorIs(t, err, ErrInvalid)
		}
	}
}

func TestInboxListsDeadLetters(t *testing.T) {
	f := newFakeCluster(t, 1)
	var request *kvoncev1.ListDeadLetters
	serveInboxReads(f, func(q *kvoncev1.InboxRead) (*kvoncev1.InboxView, bool) {
		request = q.GetDeadLetters()
		return &kvoncev1.InboxView{DeadLetters: []*kvoncev1.DeadLetter{{MessageKey: []byte("order-1"), Fingerprint: []byte{1}, OriginalFingerprint: []byte{2},
			Reason: kvoncev1.DeadLetter_KEY_CONFLICT, Count: 3, FirstMs: 1_000, LastMs: 10_000, PayloadBytes: 5}}}, false
	})
	x := f.open().Inbox()
	want := DeadLetter{Consumer: "payments", Key: "order-1", Fingerprint: []byte{1}, Original: []byte{2}, Reason: "key_conflict", Count: 3,
		First: 9 * time.Second, PayloadBytes: 5}
	require.Equal(t, []DeadLetter{want}, all(t, x.DeadLetters(testCtx(t), "payments")))
	require.False(t, request.GetPayloads())
	require.Equal(t, []DeadLetter{want}, all(t, x.DeadLettersOf(testCtx(t), "payments", "order-1")))
	require.True(t, request.GetPayloads())
	require.Equal(t, "order-1", string(request.GetMessageKey()))
}

func TestInboxReturnsConsumerSettings(t *testing.T) {
	f := newFakeCluster(t, 1)
	known := &kvoncev1.Consumer{Name: []byte("payments"), Declared: true, Spans: &kvoncev1.Spans{RetentionMs: 4000, ResultRetentionMs: 3000,
		RedeliveryHorizonMs: 2000, EntityRetentionMs: 5000}}
	serveInboxReads(f, func(q *kvoncev1.InboxRead) (*kvoncev1.InboxView, bool) {
		if q.GetConsumers().GetOnly() != (string(q.GetConsumer()) == "payments") {
			return &kvoncev1.InboxView{}, false
		}
		return &kvoncev1.InboxView{Consumers: []*kvoncev1.Consumer{known}}, false
	})
	x := f.open().Inbox()
	want := ConsumerSettings{Name: "payments", Declared: true, Spans: Spans{Retention: 4 * time.Second, ResultRetention: 3 * time.Second,
		RedeliveryHorizon: 2 * time.Second, EntityRetention: 5 * time.Second}}
	got, err := x.Consumer(testCtx(t), "payments")
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, []ConsumerSettings{want}, all(t, x.Consumers(testCtx(t))))
	_, err = x.Consumer(testCtx(t), "nobody")
	require.ErrorIs(t, err, ErrNotFound)
}

// Each inbox administration method sends the expected command.
func TestInboxChangesSendExpectedCommands(t *testing.T) {
	f := newFakeCluster(t, 1)
	x := f.open().Inbox()
	ctx := testCtx(t)
	letter := DeadLetter{Consumer: "c", Key: "k", Fingerprint: []byte("f")}
	for _, c := range []struct {
		want   string
		change func() (Meta, error)
	}{
		{`resolve:{verdict:WAS_APPLIED result:"r"}`, func() (Meta, error) { return x.ResolveApplied(ctx, "c", "k", []byte("r")) }},
		{`resolve:{verdict:WAS_NOT_APPLIED}`, func() (Meta, error) { return x.ResolveNotApplied(ctx, "c", "k") }},
		{`resolve:{verdict:GIVEN_UP reason:"why"}`, func() (Meta, error) { return x.ResolveDead(ctx, "c", "k", "why") }},
		{`discard:{fingerprint:"f"}`, func() (Meta, error) { return x.Discard(ctx, letter) }},
		{`redrive:{fingerprint:"f" new_message_key:"n" redrive_key:"q"}`, func() (Meta, error) {
			r, err := x.Redrive(ctx, letter, "n", "q")
			return r.Meta, err
		}},
	} {
		m, err := c.change()
		require.NoError(t, err)
		require.NotZero(t, m.Index)
		sent := f.Requests(fake.IsWrite)
		require.Equal(t, `inbox:{consumer:"c" message_key:"k" `+c.want+`}`, wire(sent[len(sent)-1].Request.GetWrite().GetCommand()))
	}
	_, err := x.DeclareConsumer(ctx, "c", Spans{Retention: time.Hour, RedeliveryHorizon: time.Minute})
	require.NoError(t, err)
	_, err = x.ResetConsumer(ctx, "c")
	require.NoError(t, err)
	sent := f.Requests(fake.IsWrite)
	require.Equal(t, `inbox:{consumer:"c" set_consumer:{spans:{retention_ms:3600000 redelivery_horizon_ms:60000}}}`,
		wire(sent[len(sent)-2].Request.GetWrite().GetCommand()))
	require.Equal(t, `inbox:{consumer:"c" set_consumer:{}}`, wire(sent[len(sent)-1].Request.GetWrite().GetCommand()))
}

// Invalid UTF-8 is rejected locally. Protobuf cannot encode it, so sending it would break the
// stream that other calls share.
func TestInboxRejectsInvalidUTF8(t *testing.T) {
	f := newFakeCluster(t, 1)
	x := f.open().Inbox()
	_, err := x.ResolveDead(testCtx(t), "c", "k", "\xff")
	require.ErrorIs(t, err, ErrInvalid)
	_, err = x.Redrive(testCtx(t), DeadLetter{Consumer: "c", Key: "k"}, "n", "\xff")
	require.ErrorIs(t, err, ErrInvalid)
	require.Empty(t, f.Requests(fake.IsWrite))
}

// Rejected operator commands return the matching sentinel error, with outcome NotApplied.
func TestInboxRejectionsMapToSentinelErrors(t *testing.T) {
	f := newFakeCluster(t, 1)
	x := f.open().Inbox()
	require.NoError(t, put(testCtx(t), x.client, "k"))
	for code, want := range map[kvoncev1.Code]error{
		kvoncev1.Code_MESSAGE_NOT_FOUND: ErrNotFound, kvoncev1.Code_NOT_RESOLVABLE: ErrRefused, kvoncev1.Code_KEY_TAKEN: ErrRefused,
		kvoncev1.Code_RETENTION_TOO_SHORT: ErrInvalid,
	} {
		f.SetScript(fake.Writes(func() fake.Action { return fake.RespondWith(code, kvoncev1.Outcome_NOT_APPLIED) }))
		_, err := x.ResolveNotApplied(testCtx(t), "c", "k")
		require.ErrorIs(t, err, want)
		_, err = x.Redrive(testCtx(t), DeadLetter{Consumer: "c", Key: "k"}, "n", "q")
		require.ErrorIs(t, err, want)
		require.Equal(t, NotApplied, OutcomeOf(err))
	}
}

// If the response to a redrive is lost, the redrive is resent as a new request, which is safe
// because of its request key (G10). A call that resolves an uncertain message has no such key, so
// it is not resent.
func TestG10RedriveIsResentAfterItsResponseIsLost(t *testing.T) {
	f := newFakeCluster(t, 1)
	x := f.open().Inbox()
	f.SetScript(fake.Once(fake.IsWrite, func() fake.Action { return fake.RespondWith(kvoncev1.Code_ANSWER_GONE, kvoncev1.Outcome_APPLIED) }))
	_, err := x.Redrive(testCtx(t), DeadLetter{Consumer: "c", Key: "k"}, "n", "q")
	require.NoError(t, err)
	require.Len(t, f.Requests(fake.IsWrite), 2)

	f.SetScript(fake.Once(fake.IsWrite, func() fake.Action { return fake.RespondWith(kvoncev1.Code_ANSWER_GONE, kvoncev1.Outcome_APPLIED) }))
	_, err = x.ResolveNotApplied(testCtx(t), "c", "k")
	require.ErrorIs(t, err, ErrAnswerGone)
	require.Equal(t, Applied, OutcomeOf(err))
	require.Len(t, f.Requests(fake.IsWrite), 3)
}
