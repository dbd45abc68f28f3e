package fsm

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func importedKey(key string, response []byte) []byte {
	return inbox.Item{Record: &inbox.Record{Key: inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "payments"}, Message: key},
		State: inbox.Completed, Succeeded: true, AnyFingerprint: true, Response: response}}.Append(nil)
}

func TestImportNeedsLevel6AndNoRegistration(t *testing.T) {
	w, c := newWorld(t), &Command{Kind: ImportItems, Calls: [][]byte{importedKey("m", nil)}}
	require.EqualValues(t, 6, c.Level())
	w.apply(&Entry{NewLevel: 5})
	require.Equal(t, UnknownCommand, w.run(c).Failure)
	w.apply(&Entry{NewLevel: 6})
	require.Equal(t, DetailRegistered, responseOf(t, w.request(1, w.register(1), 1, 1, c)).Detail)
	require.Zero(t, w.s.Inbox().Stats().Records)
}

// Below level 6, an import is an unknown command, whose items must not count.
func TestImportedItemsEnlargeTheRemovalBudgetFromLevel6(t *testing.T) {
	command := &Command{Kind: ImportItems, Calls: slices.Repeat([][]byte{importedKey("m", nil)}, 250)}
	for level, removed := range map[uint64]uint64{importLevel - 1: 2, importLevel: 6} {
		w := worldAt(t, level, Change{RemovalsPerEntry, 2})
		backlogs["keys"](w)
		w.time += second
		w.apply(&Entry{Items: []Item{unregisteredItem(command)}})
		require.Equal(t, removed, w.s.expired[kindKey], "level %d", level)
	}
}

func TestImportDecidesEachItemSeparately(t *testing.T) {
	w := newWorld(t, Change{InboxRecords, 2})
	w.apply(&Entry{NewLevel: importLevel})
	a := w.run(&Command{Kind: ImportItems, Calls: [][]byte{importedKey("m", nil), importedKey("m", nil), {1}, importedKey("", nil),
		importedKey("n", failed(Overflow, 0, "").Encode()), importedKey("n", (&Response{}).Encode()), importedKey("o", nil)}})
	for i, want := range []inbox.ImportStatus{inbox.Imported, inbox.ImportFound, inbox.ImportInvalid, inbox.ImportInvalid,
		inbox.ImportInvalid, inbox.Imported, inbox.ImportFull} {
		require.EqualValues(t, want, a.Inbox.Result[i], "item %d", i)
	}
	w.s = restored(t, snapshotOf(t, w.s))
	require.Equal(t, inbox.Duplicate, w.run(message(messageCall(inbox.Process, "m", "any"), put("k", "v"))).Inbox.Status)
	require.Equal(t, "-", w.value("k"))
}
