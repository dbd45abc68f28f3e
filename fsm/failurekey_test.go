package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func overdraw(key string) Op { return Op{Kind: IncrementWithMin, Key: []byte(key), Delta: -1} }

func TestFailureHasItsKeyFromFeatureLevel8(t *testing.T) {
	notANumber := []Compare{
		{Key: []byte("false"), Relation: Equal, Target: TargetExists, Number: 1},
		{Key: []byte("text"), Relation: Equal, Target: TargetInteger},
	}
	tooLong := strings.Repeat("k", 5*kib)
	for key, command := range map[string]*Command{
		"single":  opCommand(overdraw("single")),
		"second":  txn(nil, put("first", ""), overdraw("second")),
		"message": event("m", "", 0, overdraw("message")),
		"missing": txn(nil, putKeepTTL("missing", "")),
		"text":    txn(notANumber),
		tooLong:   txn(nil, put(tooLong, "")),
	} {
		for level, want := range map[uint64]string{refreshLevel: "", ledgerLevel: key} {
			w := worldAt(t, level)
			w.run(opCommand(put("text", "x")))
			response := w.run(command)
			require.NotEqual(t, NoFailure, response.Failure)
			require.Equal(t, want, string(response.Key))
		}
	}
}

func TestFailureOmitsAKeyThatDoesNotFit(t *testing.T) {
	w := worldAt(t, ledgerLevel, Change{MaxKeyBytes, maxFailureKey}, Change{ClientAnswerBytes, 64 * kib})
	longest := strings.Repeat("k", maxFailureKey)
	response := responseOf(t, w.request(1, w.register(1), 1, 1, txn(nil, overdraw(longest))))
	require.Equal(t, &Response{Failure: BelowMin, Detail: "value"}, response)

	response = worldAt(t, ledgerLevel).run(txn(nil, put(longest+"k", "")))
	require.Equal(t, KeyTooLong, response.Failure)
	require.Empty(t, response.Key)
}

// An HTTP caller has learned that its request failed, so a retry must not run it again.
func TestFailureWithIdempotencyKeyIsRecordedEvenIfItsKeyDoesNotFit(t *testing.T) {
	for key, want := range map[string]string{"short": "short", strings.Repeat("k", 2*kib): ""} {
		w := worldAt(t, ledgerLevel, Change{InboxResultBytes, kib})
		request := processFor(inbox.ScopeHTTP, "\x00POST", "request", 0)
		request.Inbox.RecordFailed = true
		request.Txn.Then = []Op{overdraw(key)}
		first := w.run(request)
		w.run(opCommand(increment(key, 1)))
		w.s = restored(t, snapshotOf(t, w.s))
		for _, response := range []*Response{first, w.run(request)} {
			require.Equal(t, BelowMin, response.Failure)
			require.Equal(t, want, string(response.Key))
		}
	}
}
