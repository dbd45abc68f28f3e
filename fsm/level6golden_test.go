package fsm

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func TestLevel6MatchesGoldenFile(t *testing.T) {
	w := &transcript{world: newWorld(t)}
	w.record(&Entry{NewLevel: 6})
	w.set(Change{InboxRetention, second}, Change{RemovalsPerEntry, 1})
	for _, periods := range []inbox.RetentionPeriods{{Retention: day, EntityRetention: 2 * day}, {ResultRetention: second}} {
		w.expect(NoFailure, nil, message(inbox.Call{Kind: inbox.SetConsumer, Declared: true, Periods: periods}))
	}
	w.recordIntents()
	w.recordImports()
	w.recordSnapshot()
	w.time += second
	w.expect(NoFailure, nil, &Command{Kind: ImportItems, Calls: [][]byte{importedKey("a", nil), importedKey("b", nil)}})
	w.recordSnapshot()
	golden(t, "transcript.v6", w.text)
}

func (w *transcript) recordIntents() {
	deliver := func(want inbox.Status, c inbox.Call) {
		require.Equal(w.t, want, w.expect(NoFailure, nil, message(c, increment("n", 1))).Inbox.Status)
	}
	first, second := messageCall(inbox.Process, "first", "x"), messageCall(inbox.Process, "second", "x")
	first.Entity, first.ElseBranch = "e", true
	deliver(inbox.Processed, first)
	deliver(inbox.Duplicate, first)
	second.Entity, second.SequenceUnset = "e", true
	deliver(inbox.StaleMessage, second)
	second.Sequence, second.SequenceUnset = 2, false
	deliver(inbox.Processed, second)
}

// recordImports copies every type of item to a consumer with the default retention, twice.
func (w *transcript) recordImports() {
	w.expect(NoFailure, nil, message(inbox.Call{Kind: inbox.Stop, Key: inbox.Key{Message: "held"}}))
	w.record(&Entry{Items: []Item{unregisteredItem(message(messageCall(inbox.Process, "first", "conflict")))}})
	items := [][]byte{importedKey("listed", nil), importedKey("held", nil), {1}}
	w.s.Inbox().Export(inbox.ConsumerKey{Name: "payments"}, w.s.Time(), inbox.ExportCursor{},
		func(item inbox.Item, _ inbox.ExportCursor) bool {
			items = append(items, bytes.Replace(item.Append(nil), []byte("payments"), []byte("invoices"), 1))
			return true
		})
	for _, want := range []inbox.ImportStatus{inbox.Imported, inbox.ImportFound} {
		statuses := w.expect(NoFailure, nil, &Command{Kind: ImportItems, Calls: items}).Inbox.Result
		require.Equal(w.t, bytes.Repeat([]byte{byte(want)}, 5), statuses[3:])
	}
	require.True(w.t, w.expect(NoFailure, nil, message(messageCall(inbox.Process, "listed", "any"))).Inbox.Resolved)
}
