package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/inbox"
)

func importedKey(key string, response []byte) []byte {
	return inbox.Item{Record: &inbox.Record{Key: inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "payments"}, Message: key},
		State: inbox.Completed, Succeeded: true, AnyFingerprint: true, Answer: response}}.Append(nil)
}

func TestImportNeedsLevel6AndNoRegistration(t *testing.T) {
	w, c := newWorld(t), &Command{Kind: ImportItems, Calls: [][]byte{importedKey("m", nil)}}
	require.EqualValues(t, 6, c.Level())
	w.apply(&Entry{Rise: 5})
	require.Equal(t, UnknownCommand, w.run(c).Failure)
	w.apply(&Entry{Rise: 6})
	require.Equal(t, DetailRegistered, responseOf(t, w.request(1, w.register(1), 1, 1, c)).Detail)
	require.Zero(t, w.s.Inbox().Stats().Records)
}

func TestImportDecidesEachItemSeparately(t *testing.T) {
	w := newWorld(t, Change{InboxRecords, 2})
	w.apply(&Entry{Rise: ImportLevel})
	a := w.run(&Command{Kind: ImportItems, Calls: [][]byte{importedKey("m", nil), importedKey("m", nil), {1}, importedKey("", nil),
		importedKey("n", failed(Overflow, 0, "").Encode()), importedKey("n", (&Answer{}).Encode()), importedKey("o", nil)}})
	for i, want := range []inbox.ImportStatus{inbox.Imported, inbox.ImportFound, inbox.ImportInvalid, inbox.ImportInvalid,
		inbox.ImportInvalid, inbox.Imported, inbox.ImportFull} {
		require.EqualValues(t, want, a.Inbox.Result[i], "item %d", i)
	}
	w.s = restored(t, snapshotOf(t, w.s))
	require.Equal(t, inbox.Duplicate, w.run(message(messageCall(inbox.Process, "m", "any"), put("k", "v"))).Inbox.Status)
	require.Equal(t, "-", w.value("k"))
}
