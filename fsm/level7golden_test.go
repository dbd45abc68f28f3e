package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// Release 0.9.0 returns the same responses, digests and snapshots for the entries in the file.
func TestLevel7MatchesGoldenFile(t *testing.T) {
	w := &transcript{world: newWorld(t)}
	w.time = second
	w.record(&Entry{NewLevel: 6})
	w.expect(UnknownCommand, nil, txn(nil, refresh("early", hour)))
	w.expect(UnknownCommand, nil, txn(nil, putKeepTTL("early", "v")))
	w.record(&Entry{NewLevel: 7})
	for _, recordFeature := range []func(){
		w.recordKeptTTLs, w.recordRefreshes, w.recordRefreshesWithWrites, w.recordReplayedRefreshes, w.recordOwnedKeys,
	} {
		recordFeature()
		w.recordSnapshot()
	}
	golden(t, "transcript.v7", w.text)
}

func (w *transcript) recordExpiringPut(key string, ttl uint64) {
	w.t.Helper()
	w.expect(NoFailure, nil, opCommand(Op{Kind: Put, Key: []byte(key), Value: []byte("1"), TTL: ttl}))
}

func (w *transcript) recordKeptTTLs() {
	w.recordExpiringPut("kept", second)
	w.time += 600
	update := putKeepTTL("kept", "2")
	update.Previous = true
	w.expect(NoFailure, nil, txn(nil, update))
	require.EqualValues(w.t, 400, w.read("kept").TTL)
	w.recordSnapshot()

	w.time += 400 // The key has expired, but is removed only after the next command.
	w.expect(KeyNotFound, nil, txn(nil, put("undone", "v"), update))
	w.expect(KeyNotFound, nil, txn(nil, putKeepTTL("missing", "v")))
	w.expect(NoFailure, nil, txn(nil, put("permanent", "1"), putKeepTTL("permanent", "2")))
}

func (w *transcript) recordRefreshes() {
	w.recordExpiringPut("extended", second)
	w.recordExpiringPut("shortened", hour)
	w.expect(InvalidCommand, nil, txn(nil, refresh("extended", 0)))
	w.expect(InvalidCommand, nil, txn(nil, refresh("extended", maxKeyTTL+1)))

	revision := w.s.Revision()
	renewals := txn(nil, refresh("extended", maxKeyTTL), refresh("shortened", 300), refresh("permanent", hour),
		refresh("missing", hour))
	require.Equal(w.t, []OpResult{{Number: 1}, {Number: 1}, {Number: 1}, {}}, w.expect(NoFailure, nil, renewals).Ops)
	require.Equal(w.t, revision, w.s.Revision())
	w.recordSnapshot()

	w.time += 300
	late := w.expect(NoFailure, nil, txn(nil, refresh("shortened", hour)))
	require.Zero(w.t, late.Ops[0].Number, "an expired key stays expired")
}

func (w *transcript) recordRefreshesWithWrites() {
	renew, remove := refresh("mixed", hour), Op{Kind: Delete, Key: []byte("mixed")}
	w.recordExpiringPut("mixed", second)
	w.expect(KeyNotFound, nil, txn(nil, renew, putKeepTTL("missing", "v")))
	require.EqualValues(w.t, second, w.read("mixed").TTL, "a failed transaction is undone")
	for _, ops := range [][]Op{
		{renew, put("mixed", "2")}, {put("mixed", "2"), renew}, {renew, putKeepTTL("mixed", "2")},
		{renew, put("other", "v")}, {renew, remove}, {remove, renew},
	} {
		w.recordExpiringPut("mixed", second)
		w.expect(NoFailure, nil, txn(nil, ops...))
	}
}

// recordReplayedRefreshes sends a refresh twice as a client's request, as a message and in a batch.
func (w *transcript) recordReplayedRefreshes() {
	renew := refresh("replayed", hour)
	sender := &owner{n: 1, id: w.recordRegistration(1, "anna", 0).Client.ID}
	request := sender.entry(txn(nil, renew)).Items[0]
	single := unregisteredItem(message(messageCall(inbox.Process, "single", "x"), renew))
	batch := unregisteredItem(batchOf(message(messageCall(inbox.Process, "batched", "x"), renew)))
	for _, item := range []Item{request, single, batch} {
		w.recordExpiringPut("replayed", second)
		w.record(&Entry{Items: []Item{item}})
		w.time += 100
		w.record(&Entry{Items: []Item{item}})
		require.EqualValues(w.t, hour-100, w.read("replayed").TTL)
	}
}

// recordOwnedKeys updates an ephemeral key and a lock's key, which still end with their client.
func (w *transcript) recordOwnedKeys() {
	holder := &owner{n: 2, id: w.recordRegistration(2, "bruno", 0).Client.ID}
	joined := w.expect(NoFailure, holder, txn(nil, ephemeral("service", "1"), join("job")))
	owned := []string{"service", lockKey("job", joined.Revision)}
	for _, key := range owned {
		require.Equal(w.t, DetailRefreshOwned, w.expect(InvalidCommand, nil, txn(nil, refresh(key, hour))).Detail)
		w.expect(NoFailure, nil, txn(nil, putKeepTTL(key, "2")))
	}
	w.recordSnapshot()

	w.record(holder.closing())
	for _, key := range owned {
		w.expect(KeyNotFound, nil, txn(nil, putKeepTTL(key, "3")))
	}
}
