package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func putNext(prefix, value string) Op {
	return Op{Kind: PutNext, Key: []byte(prefix), Value: []byte(value)}
}

func createdKeys(a *Response) (keys []string) {
	for _, result := range a.Ops {
		if key := result.CreatedKey(); key != nil {
			keys = append(keys, string(key))
		}
	}
	return keys
}

func (w *world) batchResponses(calls ...*Command) (responses []*Response) {
	for _, encoded := range w.run(batchOf(calls...)).Batch {
		response, err := DecodeResponse(encoded)
		require.NoError(w.t, err)
		responses = append(responses, response)
	}
	return responses
}

func TestPutNextCreatesKeysInCommitOrder(t *testing.T) {
	w := worldAt(t, ledgerLevel)
	first := w.run(txn(nil, increment("balance", 1), putNext("log/", "0"), putNext("log/", "1")))
	keys := createdKeys(first)
	require.Equal(t, []string{"log/00000000000000000001-00001", "log/00000000000000000001-00002"}, keys)
	require.Len(t, keys[0], len("log/")+NextKeySuffixBytes)
	require.Equal(t, []string{"put balance", "put " + keys[0], "put " + keys[1]}, w.lastEvents())

	// This write skips a revision, so that it does not join a lock's queue.
	skipping := put(lockKey("job", w.s.Revision()+1), "")
	keys = append(keys, createdKeys(w.run(txn(nil, skipping, putNext("log/", "2"))))...)
	keys = append(keys, createdKeys(w.run(opCommand(putNext("log/", "3"))))...)
	w.s = restored(t, snapshotOf(t, w.s))
	for _, response := range w.batchResponses(event("a", "", 0, putNext("log/", "4")), event("b", "", 0, putNext("log/", "5"))) {
		keys = append(keys, createdKeys(response)...)
	}

	require.Len(t, keys, 6)
	require.True(t, slices.IsSorted(keys), keys)
	for i, key := range keys {
		require.Equal(t, fmt.Sprint(i), w.value(key))
		require.Contains(t, key, fmt.Sprintf("/%020d-", w.read(key).CreateRevision))
	}
}

func TestPutNextFailsBeforeALaterKey(t *testing.T) {
	const stray = "log/summary"
	w := worldAt(t, ledgerLevel)
	entry := putNext("log/", "")
	requireBlockedBy := func(key string, ops ...Op) {
		t.Helper()
		digest := w.s.keys.keys.Sum()
		response := w.run(txn(nil, ops...))
		require.Equal(t, LaterKeyExists, response.Failure)
		require.Equal(t, key, string(response.Key))
		require.Equal(t, digest, w.s.keys.keys.Sum())
	}
	requireBlockedBy(stray, put(stray, ""), entry)
	requireBlockedBy("log/00000000000000000001-00001", put("log/00000000000000000001-00001", ""), entry)
	requireBlockedBy("log/a/00000000000000000001-00000", putNext("log/a/", ""), entry)

	w.run(txn(nil, put("log/", ""), put("log0", ""), Op{Kind: Put, Key: []byte(stray), TTL: second}))
	requireBlockedBy(stray, increment("balance", 1), entry)
	w.time += second // The key has expired, but is removed only after the command.
	require.Len(t, createdKeys(w.run(txn(nil, entry))), 1)
	require.Len(t, createdKeys(w.run(txn(nil, put(stray, ""), remove(stray), entry))), 1)
}

func TestPutNextObeysTheLimits(t *testing.T) {
	const maxKey, maxValue = 30, 1024
	w := worldAt(t, ledgerLevel, Change{MaxKeyBytes, maxKey}, Change{MaxValueBytes, maxValue})
	for want, op := range map[Failure]Op{
		NoFailure:      putNext("log/", ""),
		KeyTooLong:     putNext("logs/", ""),
		ValueTooLarge:  putNext("log/", strings.Repeat("v", maxValue+1)),
		InvalidCommand: putNext("log", ""),
	} {
		require.Equal(t, want, w.run(txn(nil, op)).Failure)
	}

	expiring := Op{Kind: PutNext, Key: []byte("log/"), TTL: second}
	key := createdKeys(w.run(txn(nil, expiring)))[0]
	require.EqualValues(t, second, w.read(key).TTL)
}

func TestDuplicateGetsTheKeyOfItsFirstDelivery(t *testing.T) {
	w := worldAt(t, ledgerLevel)
	first := w.run(event("m", "", 0, putNext("log/", "")))
	again := w.run(event("m", "", 0, put("k", ""), putNext("other/", "")))
	require.Equal(t, inbox.Duplicate, again.Inbox.Status)
	require.Equal(t, createdKeys(first), createdKeys(again))
	require.EqualValues(t, 1, w.s.Keys())
}

func TestUndoneElseBranchReturnsNoCreatedKey(t *testing.T) {
	w := worldAt(t, ledgerLevel)
	declined := event("m", "", 0)
	declined.Txn.Compares = []Compare{{Key: []byte("balance"), Relation: GreaterOrEqual, Target: TargetInteger, Integer: 1}}
	declined.Txn.Else = []Op{putNext("declines/", "")}
	response := w.run(declined)
	require.Equal(t, inbox.CompareFailed, response.Inbox.Status)
	require.Empty(t, createdKeys(response))

	declined.Inbox.RecordFailed = true
	require.Len(t, createdKeys(w.run(declined)), 1)
}

func TestKeysThatWereReadAreNotCreatedKeys(t *testing.T) {
	w := worldAt(t, ledgerLevel)
	w.run(opCommand(put("k", "")))
	response := w.run(txn(nil, Op{Kind: Get, Key: []byte("k")}, Op{Kind: ReadRange, KeysOnly: true}))
	require.Len(t, response.Ops[0].Keys, 1)
	require.Len(t, response.Ops[1].Keys, 1)
	require.Empty(t, createdKeys(response))
}

func TestInclusiveComparisons(t *testing.T) {
	w := worldAt(t, ledgerLevel)
	w.run(opCommand(put("n", "1")))
	for operand := range 3 {
		for _, compare := range []Compare{
			{Target: TargetInteger, Integer: int64(operand)},
			{Target: TargetValue, Value: fmt.Append(nil, operand)},
			{Target: TargetVersion, Number: uint64(operand)},
			{Target: TargetModRevision, Number: uint64(operand)},
			{Target: TargetCreateRevision, Number: uint64(operand)},
		} {
			for relation, want := range map[Relation]bool{LessOrEqual: 1 <= operand, GreaterOrEqual: 1 >= operand} {
				compare.Key, compare.Relation = []byte("n"), relation
				require.Equal(t, want, w.run(txn([]Compare{compare})).Succeeded, "%+v", compare)
			}
		}
	}
}

func TestBatchRequiresTheLevelOfItsTransactions(t *testing.T) {
	atLeast := []Compare{{Key: []byte("n"), Relation: GreaterOrEqual, Target: TargetInteger}}
	for _, c := range []struct {
		txn   Txn
		level uint64
	}{
		{Txn{Then: []Op{put("k", "")}}, batchLevel},
		{Txn{Then: []Op{refresh("k", hour)}}, refreshLevel},
		{Txn{Then: []Op{putNext("log/", "")}}, ledgerLevel},
		{Txn{Else: []Op{putNext("log/", "")}}, ledgerLevel},
		{Txn{Compares: atLeast}, ledgerLevel},
	} {
		last := event("b", "", 0)
		last.Txn = c.txn
		require.Equal(t, c.level, batchOf(event("a", "", 0), last).Level(), "%+v", c.txn)
	}
}

// The node selects the message of a recorded failure by its detail.
func TestLaterKeyFailureHasNoDetailFromLevel9(t *testing.T) {
	for level, detail := range map[uint64]string{8: "key", 9: ""} {
		response := worldAt(t, level).run(txn(nil, put("log/summary", ""), putNext("log/", "")))
		require.Equal(t, LaterKeyExists, response.Failure)
		require.Equal(t, detail, response.Detail)
	}
}
