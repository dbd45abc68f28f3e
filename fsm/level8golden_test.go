package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// Release 0.11.0 returns the same responses, digests and snapshots for the entries in the file.
func TestLevel8MatchesGoldenFile(t *testing.T) {
	w := &transcript{world: newWorld(t)}
	w.time = second
	w.record(&Entry{NewLevel: 7})
	w.recordRejectionsAtLevel7()
	w.recordRetentionsBeforeLevel8()
	w.record(&Entry{NewLevel: 8})
	for _, recordFeature := range []func(){
		w.recordLastingRetentions, w.recordNextKeys, w.recordInclusiveRelations, w.recordFailureKeys, w.recordLeaseBatches,
	} {
		recordFeature()
		w.recordSnapshot()
	}
	golden(t, "transcript.v8", w.text)
}

func (w *transcript) recordRejectionsAtLevel7() {
	w.expect(UnknownCommand, nil, txn(nil, putNext("early/", "v")))
	w.expect(InvalidCommand, nil, txn([]Compare{{Key: []byte("early"), Relation: LessOrEqual, Target: TargetVersion}}))
	w.expect(InvalidCommand, nil, batchOf(beginBy(1, "early", "")))
	require.Empty(w.t, w.expect(BelowMin, nil, txn(nil, overdraw("early"))).Key)
}

// recordRetentionsBeforeLevel8 leaves a dead letter that a newer message of its entity has
// overtaken, and a raise of the default retention that its consumer has not followed.
func (w *transcript) recordRetentionsBeforeLevel8() {
	w.set(Change{InboxRetention, 4 * second})
	begin := accountUpdate(inbox.Begin, "m5", 5)
	grant := w.expectStatus(inbox.Granted, begin)
	giveUp := inbox.Call{Kind: inbox.Abandon, Key: begin.Key, Fence: grant.Fence, NotSent: true, GiveUp: true}
	w.expectStatus(inbox.DeadMessage, giveUp)
	w.expectStatus(inbox.Processed, accountUpdate(inbox.Process, "m6", 6))
	w.set(Change{InboxRetention, 6 * second})
	require.EqualValues(w.t, 4*second, w.periodsOf("payments").Retention)
}

func (w *transcript) recordLastingRetentions() {
	require.EqualValues(w.t, 6*second, w.periodsOf("payments").Retention)
	w.set(Change{InboxRetention, 8 * second})
	require.EqualValues(w.t, 8*second, w.periodsOf("payments").Retention)

	w.wait(10 * second)
	require.EqualValues(w.t, 1, w.s.Inbox().Stats().Entities, "the dead letter keeps its entity")
	w.recordSnapshot()
	w.expect(NoFailure, nil, message(messageCall(inbox.Discard, "m5", "body")))
	w.wait(second)
	require.Zero(w.t, w.s.Inbox().Stats().Entities)
}

// recordNextKeys appends as a transaction, as a client's request, as a message and in a batch.
func (w *transcript) recordNextKeys() {
	expiring := Op{Kind: PutNext, Key: []byte("log/"), Value: []byte("2"), TTL: hour}
	require.Len(w.t, createdKeys(w.expect(NoFailure, nil, txn(nil, putNext("log/", "1"), expiring))), 2)

	entry := putNext("log/", "replayed")
	sender := &owner{n: 1, id: w.recordRegistration(1, "anna", 0).Client.ID}
	request := sender.entry(txn(nil, entry)).Items[0]
	single := unregisteredItem(event("single", "", 0, entry))
	batch := unregisteredItem(batchOf(event("first", "", 0, entry), event("second", "", 0, entry)))
	for _, item := range []Item{request, single, batch} {
		w.record(&Entry{Items: []Item{item}})
		w.record(&Entry{Items: []Item{item}})
	}
	require.EqualValues(w.t, 6, w.s.Keys())

	w.expect(InvalidCommand, nil, txn(nil, putNext("log", "without a separator")))
	w.expect(LaterKeyExists, nil, txn(nil, put("log/summary", ""), entry))
}

func (w *transcript) recordInclusiveRelations() {
	w.expect(NoFailure, nil, opCommand(put("bound", "v")))
	for version := range uint64(3) {
		atMost := Compare{Key: []byte("bound"), Relation: LessOrEqual, Target: TargetVersion, Number: version}
		require.Equal(w.t, version >= 1, w.expect(NoFailure, nil, txn([]Compare{atMost})).Succeeded)

		atLeast := Compare{Key: []byte("bound"), Relation: GreaterOrEqual, Target: TargetVersion, Number: version}
		require.Equal(w.t, version <= 1, w.expect(NoFailure, nil, txn([]Compare{atLeast})).Succeeded)
	}
}

// recordFailureKeys leaves the key in a client's stored response, and in a recorded HTTP request.
func (w *transcript) recordFailureKeys() {
	sender := &owner{n: 2, id: w.recordRegistration(2, "bruno", 0).Client.ID}
	require.Equal(w.t, "balance", string(w.expect(BelowMin, sender, txn(nil, overdraw("balance"))).Key))

	request := processFor(inbox.ScopeHTTP, "\x00POST", "request", 0)
	request.Inbox.RecordFailed = true
	request.Txn.Then = []Op{overdraw("balance")}
	for range 2 {
		require.Equal(w.t, "balance", string(w.expect(BelowMin, nil, request).Key))
	}
}

func (w *transcript) recordLeaseBatches() {
	begins := batchOf(beginBy(1, "a", ""), beginBy(2, "a", ""), beginBy(3, "b", "e"), beginBy(4, "c", "e"))
	granted := w.expect(NoFailure, nil, begins)
	require.Equal(w.t, []inbox.Status{inbox.Granted, inbox.InProgressMessage, inbox.Granted, 0}, statusesOf(w.t, granted))
	grant, err := DecodeResponse(granted.Batch[0])
	require.NoError(w.t, err)
	w.recordSnapshot()

	fence, count := grant.Inbox.Fence, increment("count", 1)
	completes := batchOf(completeWith(fence+1, "a", count), completeWith(fence, "a", count), completeWith(fence, "a", count))
	completed := w.expect(NoFailure, nil, completes)
	require.Equal(w.t, []inbox.Status{inbox.Fenced, inbox.Processed, inbox.Duplicate}, statusesOf(w.t, completed))
}
