package fsm

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// status runs an inbox call, requires it to succeed, and returns its status.
func (w *world) status(c *Command) inbox.Status {
	w.t.Helper()
	a := w.run(c)
	require.Equal(w.t, NoFailure, a.Failure, a.Detail)
	return a.Inbox.Status
}

// A USD 100 payment is redelivered repeatedly through different clients, with node restarts in
// between.
func TestG1PaymentIsDebitedOnce(t *testing.T) {
	w := newWorld(t)
	w.run(opCommand(put("balance", "1000")))
	pay := messageCall(inbox.Process, "order-9527/payment", "usd-100")
	pay.Result = []byte("receipt")
	debit := message(pay, increment("balance", -100), Op{Kind: Append, Key: []byte("journal"), Value: []byte("order-9527;")})
	require.Equal(t, inbox.Processed, w.status(debit))
	for n := range uint64(20) {
		id := w.register(n)
		a := responseOf(t, w.request(n, id, 1, 1, debit))
		require.Equal(t, inbox.Duplicate, a.Inbox.Status)
		w.s = restored(t, snapshotOf(t, w.s))
	}
	require.Equal(t, []string{"900", "order-9527;"}, []string{w.value("balance"), w.value("journal")})
}

// A duplicate gets the original response even if the keys have changed since. The responses are
// identical except for the status and the retention deadline.
func TestG3DuplicateGetsOriginalResponse(t *testing.T) {
	w := newWorld(t)
	w.run(opCommand(put("k", "before")))
	for _, kind := range []inbox.Kind{inbox.Process, inbox.Complete} {
		c := messageCall(inbox.Process, "m", "x")
		if kind == inbox.Complete {
			c.Message = "n"
			begin := messageCall(inbox.Begin, "n", "x")
			fence := w.run(message(begin)).Inbox.Fence
			c = inbox.Call{Kind: kind, Key: c.Key, Fence: fence}
		}
		c.Result = []byte("result")
		txn := message(c, Op{Kind: Put, Key: []byte("k"), Value: []byte("after"), Previous: true}, increment("n", 5), Op{Kind: ReadRange})
		first := w.run(txn)
		require.Equal(t, inbox.Processed, first.Inbox.Status)
		w.run(opCommand(Op{Kind: DeleteRange}))
		for range 3 {
			again := w.run(txn)
			require.Equal(t, inbox.Duplicate, again.Inbox.Status)
			again.Inbox.Status, again.Inbox.Until = first.Inbox.Status, first.Inbox.Until
			require.Equal(t, first.Encode(), again.Encode())
			w.s = restored(t, snapshotOf(t, w.s))
		}
	}
}

// A message's record and the effects of its transaction are committed together or not at all.
func TestG1MessageRecordAndEffectsAreAtomic(t *testing.T) {
	w := newWorld(t, Change{KeySpaceBytes, mib}, Change{MaxValueBytes, mib}, Change{InboxResultBytes, 1024}, Change{ClientAnswerBytes, 64 * kib})
	w.run(opCommand(put("text", "x")))
	w.run(opCommand(put("big", strings.Repeat("x", 100_000))))
	fence := w.run(message(messageCall(inbox.Begin, "begun", "x"))).Inbox.Fence
	compares := []Compare{{Key: []byte("text"), Relation: Equal, Target: TargetValue, Value: []byte("y")}}
	result := func(n int) inbox.Call { return inbox.Call{Result: make([]byte, n)} }
	for _, c := range []struct {
		name string
		call inbox.Call
		txn  Txn
		want Failure
	}{
		{"an operation fails", inbox.Call{}, Txn{Then: []Op{increment("n", 1), increment("text", 1)}}, NotANumber},
		{"the key space is full", inbox.Call{}, Txn{Then: []Op{increment("n", 1), put("more", strings.Repeat("x", 950_000))}}, KeySpaceFull},
		{"the result is too large", result(2000), Txn{Then: []Op{increment("n", 1)}}, InboxFailure + Failure(inbox.ResultTooLarge)},
		{"the response is too large", result(1), Txn{Then: []Op{increment("n", 1), {Kind: Get, Key: []byte("big")}}}, InboxFailure + Failure(inbox.ResultTooLarge)},
		{"a comparison fails", inbox.Call{}, Txn{Compares: compares, Else: []Op{increment("n", 1)}}, NoFailure},
	} {
		process, complete := messageCall(inbox.Process, "new", "x"), inbox.Call{Kind: inbox.Complete, Fence: fence}
		complete.Message, complete.Name = "begun", "payments"
		for _, call := range []inbox.Call{process, complete} {
			call.Result = c.call.Result
			x := message(call)
			x.Txn = c.txn
			digest := w.s.Digest()
			a := w.run(x)
			require.Equal(t, c.want, a.Failure, "%s: %s", c.name, a.Detail)
			if a.Failure == NoFailure {
				require.Equal(t, inbox.CompareFailed, a.Inbox.Status)
				require.Equal(t, w.s.Revision(), a.Revision)
			}
			require.Equal(t, digest, w.s.Digest(), c.name)
			require.Empty(t, w.s.keys.undo, c.name)
		}
	}
	process := messageCall(inbox.Process, "new", "x")
	process.RecordFailed = true
	recorded := message(process)
	recorded.Txn = Txn{Compares: compares, Else: []Op{increment("n", 1)}}
	for _, want := range []inbox.Status{inbox.Processed, inbox.Duplicate} {
		a := w.run(recorded)
		require.Equal(t, want, a.Inbox.Status)
		require.False(t, a.Succeeded)
		require.Equal(t, "1", w.value("n"), "a recorded message takes effect exactly once")
	}
}

// If the registry rejects a call because its response exceeds a quota, the message is not recorded
// and has no effect.
func TestG1MessageIsNotRecordedIfResponseExceedsQuota(t *testing.T) {
	w := newWorld(t, Change{ClientAnswerBytes, 64 * kib})
	id := w.register(1)
	c := messageCall(inbox.Process, "a", "x")
	c.Result = make([]byte, 100_000)
	before := w.s.inbox.Digest()
	require.Equal(t, registry.AnswerTooLarge, w.request(1, id, 1, 1, message(c, increment("n", 1))).Code)
	unregistered := w.apply(&Entry{Items: []Item{{Kind: ItemUnregistered, Command: message(c, increment("n", 1)).Encode()}}})
	require.Equal(t, registry.AnswerTooLarge, unregistered[0].Code)
	w.run(opCommand(put("other", "x")))
	require.Equal(t, before, w.s.inbox.Digest(), "the next command must not commit the discarded record")
	require.Equal(t, "-", w.value("n"))

	c.Result = make([]byte, 40_000)
	require.Equal(t, registry.Done, w.request(1, id, 2, 1, message(c, increment("n", 1))).Code)
	c.Message = "b"
	before = w.s.inbox.Digest()
	require.Equal(t, registry.AnswersFull, w.request(1, id, 3, 1, message(c, increment("n", 1))).Code)
	require.Equal(t, before, w.s.inbox.Digest())
	require.Equal(t, "1", w.value("n"))
	require.Equal(t, inbox.Processed, responseOf(t, w.request(1, id, 3, 3, message(c, increment("n", 1)))).Inbox.Status)
	require.Equal(t, "2", w.value("n"))
}

// Lowering a limit must not make an already completed message appear unprocessed.
func TestG4DuplicateIsDetectedAfterLimitsAreLowered(t *testing.T) {
	w := newWorld(t)
	c := messageCall(inbox.Process, "m", "x")
	c.Result = make([]byte, 100_000)
	pay := message(c, increment("n", 1))
	require.Equal(t, inbox.Processed, w.status(pay))
	w.run(&Command{Kind: SetSettings, Changes: []Change{{ClientAnswerBytes, 64 * kib}}})
	require.Equal(t, inbox.DuplicateResultGone, w.status(pay))
	w.run(&Command{Kind: SetSettings, Changes: []Change{{ClientAnswerBytes, mib}, {MaxRequestBytes, 64 * kib}}})
	require.Equal(t, inbox.Duplicate, w.status(pay))
	pay.Inbox.Message = "new"
	require.Equal(t, CommandTooLarge, w.run(pay).Failure)
	require.Equal(t, "1", w.value("n"))
}

// Expired items of all kinds are removed in (deadline, kind) order and share one removal budget.
func TestExpiredItemsAreRemovedInDeadlineAndKindOrder(t *testing.T) {
	w := newWorld(t, Change{RemovalsPerEntry, 1}, Change{ClientTTLMin, 1000}, Change{ClientTTL, 1000}, Change{InboxLease, 1000}, Change{TombstoneSpan, hour})
	periods := inbox.Call{Kind: inbox.SetConsumer, Declared: true, Periods: inbox.RetentionPeriods{Retention: 1000, ResultRetention: 1000, EntityRetention: 1000}}
	w.status(message(periods))
	done, external := messageCall(inbox.Process, "done", "x"), messageCall(inbox.Begin, "external", "x")
	done.Entity, external.External = "e", true
	w.status(message(done))
	w.status(message(external))
	w.status(message(messageCall(inbox.Process, "done", "other")))
	redrive := messageCall(inbox.Redrive, "done", "other")
	redrive.NewMessage, redrive.RedriveKey = "again", "r"
	w.status(message(redrive))
	w.run(opCommand(Op{Kind: Put, Key: []byte("k"), TTL: 1000}))
	w.register(1)
	left := func() [7]int {
		n := w.s.inbox.Stats()
		r, ok := w.s.inbox.Get(message(done).Inbox.Key)
		results := 0
		if ok && !r.ResultGone {
			results = 1
		}
		return [...]int{w.s.clients.Clients(), w.s.Keys(), int(n.Completed), results, int(n.InProgress), int(n.Entities), int(n.Letters)}
	}
	require.Equal(t, [7]int{1, 1, 1, 1, 1, 1, 1}, left())
	w.time = 1000
	for _, want := range [][7]int{{0, 1, 1, 1, 1, 1, 1}, {0, 0, 1, 1, 1, 1, 1}, {0, 0, 0, 0, 1, 1, 1}, {0, 0, 0, 0, 0, 1, 1}, {0, 0, 0, 0, 0, 0, 1}, {}} {
		w.apply(&Entry{})
		require.Equal(t, want, left())
	}
	require.Equal(t, uint64(1), w.s.inbox.Stats().Uncertain)
}

// Cluster time keeps advancing until the lease of an uncertain message expires, so that an operator
// can resolve the message. After that, nothing is left to expire.
func TestClusterTimeAdvancesUntilUncertainMessageIsResolvable(t *testing.T) {
	w := newWorld(t, Change{InboxLease, 1000})
	begin := messageCall(inbox.Begin, "m", "x")
	begin.External = true
	fence := w.run(message(begin)).Inbox.Fence
	key := message(begin).Inbox.Key
	require.Equal(t, inbox.UncertainMessage, w.status(message(inbox.Call{Kind: inbox.Abandon, Key: key, Fence: fence})))
	resolve := message(inbox.Call{Kind: inbox.Resolve, Key: key, Verdict: inbox.WasNotApplied})
	require.Equal(t, InboxFailure+Failure(inbox.NotResolvable), w.run(resolve).Failure)
	require.True(t, w.s.Expirable())
	w.time = 1000
	w.apply(&Entry{})
	require.False(t, w.s.Expirable(), "an uncertain message does not expire")
	require.Equal(t, inbox.Changed, w.status(resolve))
}

// An entry with an impossibly large wall time must still leave a state that round-trips through a
// snapshot.
func TestOutOfRangeWallTimeDoesNotBreakSnapshots(t *testing.T) {
	s := stateWithLowLimits(t)
	begin := messageCall(inbox.Begin, "m", "x")
	begin.External, begin.IdempotencyWindow = true, 4000
	mustApply(t, s, &Entry{Wall: 1<<64 - 1, Items: []Item{{Kind: ItemUnregistered, Command: message(begin).Encode()}}})
	require.Equal(t, uint64(1), s.inbox.Stats().InProgress)
	require.Equal(t, s.Digest(), restored(t, snapshotOf(t, s)).Digest())
}

// An entry's bytes belong to the Raft log, so the inbox must copy any data that it retains.
func TestInboxDoesNotAliasLogEntryBytes(t *testing.T) {
	s := stateWithLowLimits(t)
	call := messageCall(inbox.Process, "m", "x")
	call.Result, call.Payload, call.PayloadBytes = []byte("result"), []byte("payload"), 7
	other := call
	other.Fingerprint = "y"
	e := (&Entry{Items: []Item{{Kind: ItemUnregistered, Command: message(call).Encode()}, {Kind: ItemUnregistered, Command: message(other).Encode()}}}).Encode(nil)
	_, err := s.Apply(s.index+1, 1, e)
	require.NoError(t, err)
	before := snapshotOf(t, s)
	clear(e)
	require.True(t, bytes.Equal(before, snapshotOf(t, s)))
}

// An HTTP caller has already received the failure, so the failure is stored as the permanent
// response. A retry does not run, even if it would succeed.
func TestG1FailureOverHTTPIsRecorded(t *testing.T) {
	w := newWorld(t, Change{KeySpaceBytes, mib}, Change{MaxValueBytes, mib}, Change{InboxResultBytes, 1024})
	w.run(opCommand(put("text", "x")))
	w.run(opCommand(put("big", strings.Repeat("x", 100_000))))
	for key, c := range map[string]struct {
		op   Op
		want Failure
	}{
		"not a number":          {increment("text", 1), NotANumber},
		"key space is full":     {put("more", strings.Repeat("x", 950_000)), KeySpaceFull},
		"the answer is too big": {Op{Kind: Get, Key: []byte("big")}, InboxFailure + Failure(inbox.ResultTooLarge)},
	} {
		process := messageCall(inbox.Process, key, "x")
		process.Scope, process.RecordFailed = inbox.ScopeHTTP, true
		x := message(process, increment("n", 1), c.op)
		first := w.run(x)
		require.Equal(t, []any{c.want, inbox.Processed}, []any{first.Failure, first.Inbox.Status}, key)
		require.Empty(t, w.s.keys.undo)
		w.s = restored(t, snapshotOf(t, w.s))
		w.run(opCommand(put("text", "1")))
		w.run(opCommand(Op{Kind: Delete, Key: []byte("big")}))
		again := w.run(x)
		require.Equal(t, inbox.Duplicate, again.Inbox.Status)
		require.Equal(t, []any{first.Failure, first.Limit, first.Detail}, []any{again.Failure, again.Limit, again.Detail})
		require.Equal(t, "-", w.value("n"))
		w.run(opCommand(put("text", "x")))
		w.run(opCommand(put("big", strings.Repeat("x", 100_000))))
	}
}

// An HTTP request that is rejected because the inbox is full is not recorded, so it may run later.
// A request that reuses another request's Idempotency-Key is rejected without creating a dead
// letter, because that dead letter would be inaccessible.
func TestHTTPRequestIsNotRecordedOnConflictOrFullInbox(t *testing.T) {
	w := newWorld(t, Change{InboxRecords, 1})
	process := messageCall(inbox.Process, "a", "x")
	process.Scope = inbox.ScopeHTTP
	require.Equal(t, inbox.Processed, w.status(message(process, increment("n", 1))))
	process.Fingerprint = "y"
	require.Equal(t, inbox.Conflict, w.status(message(process, increment("n", 1))))
	require.Zero(t, w.s.inbox.Stats().Letters)
	process.Message = "b"
	full := w.run(message(process, increment("n", 1)))
	require.Equal(t, InboxFailure+Failure(inbox.Full), full.Failure)
	require.Nil(t, full.Inbox)
	require.Equal(t, "1", w.value("n"))
}

// A change of the HTTP key retention setting also applies to routes that already have stored keys.
func TestHTTPKeyRetentionFollowsSetting(t *testing.T) {
	w := newWorld(t)
	process := func(key string) inbox.Status {
		c := messageCall(inbox.Process, key, "x")
		c.Scope = inbox.ScopeHTTP
		return w.status(message(c))
	}
	process("a")
	w.run(&Command{Kind: SetSettings, Changes: []Change{{HTTPRetention, 60_000}}})
	process("b")
	for w.time < 60_000 {
		require.Equal(t, inbox.Duplicate, process("a"))
		w.time += 1000
		w.apply(&Entry{})
	}
	require.Equal(t, []inbox.Status{inbox.Processed, inbox.Processed}, []inbox.Status{process("a"), process("b")})
}
