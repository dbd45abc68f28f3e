package check

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/history"
)

// entriesRun is a correct history of the entries workload, in parts that a test can corrupt.
type entriesRun struct {
	bookings                     []history.Operation
	reader, exporter, kept, left history.Operation
	expect                       Expect
}

func newEntriesRun() *entriesRun {
	read := func(kind history.Kind, prefix string, start int64) history.Operation {
		return history.Operation{Kind: kind, Key: prefix, Outcome: history.Applied, Start: start, End: start + 1}
	}
	r := &entriesRun{
		reader: read(history.ReadEntries, history.KeptEntries, 10), exporter: read(history.ReadEntries, history.ExportedEntries, 10),
		kept: read(history.Ledger, history.KeptEntries, 20), left: read(history.Ledger, history.ExportedEntries, 30),
	}
	r.commit(history.Booking{ID: 1, Relation: history.AtLeast, Succeeded: true})
	r.commit(history.Booking{ID: 2, Relation: history.AtMost, Balance: 1})
	failed := &history.Booking{ID: 3, MustFail: "BELOW_MIN", MustFailAt: "empty", FailedAt: "empty"}
	r.bookings = append(r.bookings, history.Operation{Kind: history.Book, Booking: failed, Outcome: history.Failed, Code: "BELOW_MIN"})
	return r
}

func (r *entriesRun) commit(b history.Booking) {
	for position, prefix := range history.EntryPrefixes {
		key := fmt.Sprint(prefix, b.ID, "-", position)
		b.Keys = append(b.Keys, key)
		entry := history.Entry{Key: key, Revision: b.ID, Booking: b.ID, Position: position, Succeeded: b.Succeeded}
		if prefix == history.ExportedEntries {
			r.exporter.Entries = append(r.exporter.Entries, entry)
		} else {
			r.reader.Entries = append(r.reader.Entries, entry)
			r.kept.Entries = append(r.kept.Entries, entry)
		}
	}
	r.bookings = append(r.bookings, history.Operation{Kind: history.Book, Booking: &b, Outcome: history.Applied, Start: 1, End: 2})
}

func (r *entriesRun) check() history.CheckerReport {
	return Entries(append(r.bookings, r.reader, r.exporter, r.kept, r.left), nil, r.expect)
}

func TestEntriesFindsViolations(t *testing.T) {
	require.Equal(t, history.Pass, newEntriesRun().check().Result)
	for name, c := range map[string]struct {
		corrupt func(*entriesRun)
		want    string
	}{
		"the reader misses one":   {func(r *entriesRun) { r.reader.Entries = r.reader.Entries[1:] }, MissedEntry},
		"the exporter misses one": {func(r *entriesRun) { r.exporter.Entries = r.exporter.Entries[1:] }, MissedEntry},
		"one is read twice":       {func(r *entriesRun) { r.exporter.Entries[1] = r.exporter.Entries[0] }, DuplicateEffect},
		"a later commit is first": {func(r *entriesRun) { r.exporter.Entries[0].Revision = 9 }, EntryOrder},
		"an entry disappears":     {func(r *entriesRun) { r.kept.Entries = r.kept.Entries[2:] }, LostWrite},
		"an exported one remains": {func(r *entriesRun) { r.left.Entries = r.exporter.Entries }, WrongResponse},
		"a failed booking ran":    {func(r *entriesRun) { r.bookings[0].Outcome = history.Failed }, FailedButExecuted},
		"a returned key is wrong": {func(r *entriesRun) { r.bookings[0].Booking.Keys[1] = "other" }, WrongResponse},
		"<= excludes equality":    {func(r *entriesRun) { r.bookings[1].Booking.Balance = 0 }, WrongResponse},
		"a failure lacks its key": {func(r *entriesRun) { r.bookings[2].Booking.FailedAt = "" }, WrongResponse},
		"a low level is invalid":  {func(r *entriesRun) { r.bookings[2].Code = "INVALID_ARGUMENT" }, WrongResponse},
	} {
		r := newEntriesRun()
		c.corrupt(r)
		violations := r.check().Violations
		require.NotEmpty(t, violations, name)
		require.Equal(t, c.want, violations[0].Kind, name)
	}
}

func TestEntriesIsUndecidedWithoutTheExpectedActivity(t *testing.T) {
	for _, expect := range []Expect{{Bookings: 3}, {DoomedBookings: 1}} {
		r := newEntriesRun()
		r.expect = expect
		require.Equal(t, history.Undecided, r.check().Result, "%+v", expect)
	}
}
