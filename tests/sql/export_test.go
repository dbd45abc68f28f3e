package integration

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"fmt"
	"io"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func (b *bank) export(inbox *sqlinbox.Inbox) string {
	var file strings.Builder
	_, err := inbox.Export(b.t.Context(), &file, inboxfile.ExportOptions{})
	require.NoError(b.t, err)
	return file.String()
}

func (b *bank) importText(inbox *sqlinbox.Inbox, file string) (inboxfile.Report, error) {
	return inbox.Import(b.t.Context(), strings.NewReader(file), inboxfile.ImportOptions{})
}

// openCopy returns the consumer's inbox in new tables.
func (b *bank) openCopy(options ...sqlinbox.Option) *sqlinbox.Inbox {
	options = append(options, sqlinbox.WithTablePrefix("copy"+b.Name))
	if b.Dialect != sqlinbox.SQLite {
		options = append(options, sqlinbox.WithSchema(b.Name))
	}
	require.NoError(b.t, sqlinbox.CreateSchema(b.t.Context(), b.db, b.Dialect, options...))
	return b.open(options...)
}

func TestExportMovesEveryDecision(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.writeRecordedStates()
		source, target := b.open(), b.openCopy(sqlinbox.WithRetention(century))
		b.db.SetMaxOpenConns(1)
		_, err := source.ImportKeys(t.Context(), []string{"bare"}, inboxfile.ImportOptions{})
		require.NoError(t, err)
		_, err = b.once(source, ordered(20, "\xff", math.MaxUint64), credit)
		require.NoError(t, err)
		b.exec(`INSERT INTO kvonce_inbox_failures (id, consumer, message_key, failures, lost, crashes, last_error, expires_at)
			SELECT id, consumer, message_key, 3, 2, 1, result, 1 FROM kvonce_inbox_messages WHERE state = 'released'`)
		file := b.export(source)
		require.Contains(t, file, `"failures":3,"lost_grants":2,"crashes":1`)

		_, err = b.importText(source, file)
		require.ErrorContains(t, err, "WithRetention to at least "+century.String(), "the rows show the workers' retention")
		for _, want := range []inboxfile.Report{{Imported: 14}, {Found: 14}} {
			report, err := b.importText(target, file)
			require.NoError(t, err)
			require.Equal(t, want, report)
		}
		withoutChecksum := func(file string) []string { return strings.Split(file, "\n")[:15] }
		require.ElementsMatch(t, withoutChecksum(file), withoutChecksum(b.export(target)))
		b.requireRecordedDecisions(target)
		b.requireDuplicates(target, "null", "bare")
		retried, err := target.RetryAll(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 1, retried)
	})
}

func TestExportCopiesTheSpringStartersMark(t *testing.T) {
	const mark = `{"kvonce_follow_up":"kafka:orders:3:1207"}`
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		source, target := b.open(), b.openCopy()
		_, err := b.once(source, payment(0), func(context.Context, *sql.Tx, client.Message) ([]byte, error) {
			return []byte(mark), nil
		})
		require.NoError(t, err)
		_, err = b.importText(target, b.export(source))
		require.NoError(t, err)
		b.requireDuplicates(target, mark, payment(0).Key)
	})
}

func TestRenameWaitsForUncertainMessages(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, old := t.Context(), b.open()
		b.createStates(old)
		renamed, err := sqlinbox.Open(ctx, b.db, b.Dialect, "billing")
		require.NoError(t, err)
		_, err = b.importText(renamed, b.export(old))
		require.ErrorContains(t, err, `"payment-1"`)
		_, err = renamed.Export(ctx, io.Discard, inboxfile.ExportOptions{})
		require.ErrorIs(t, err, client.ErrNotFound)

		require.NoError(t, old.ResolveNotApplied(ctx, payment(1).Key))
		_, err = b.importText(renamed, b.export(old))
		require.NoError(t, err)
		_, err = b.once(renamed, ordered(9, "b", 1), credit)
		require.ErrorIs(t, err, client.ErrStale)
		receipt, err := b.once(renamed, ordered(1, "b", 1), credit)
		require.NoError(t, err, "the message that advanced the entity is not stale")
		require.False(t, receipt.Duplicate)
	})
}

func TestExportNoticesARunningWorker(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, next := b.open(), 0
		work := func() {
			next++
			_, err := b.once(inbox, ordered(next, "a", uint64(next)), credit)
			require.NoError(t, err)
		}
		exportDuring := func(change func(), live bool) (uint64, error) {
			change = sync.OnceFunc(change)
			return inbox.Export(t.Context(), io.Discard,
				inboxfile.ExportOptions{Live: live, OnProgress: func(inboxfile.Progress) { change() }})
		}
		work()
		items, err := exportDuring(work, true)
		require.NoError(t, err)
		require.EqualValues(t, 2, items, "the entity and the messages are from one snapshot")
		_, err = exportDuring(work, false)
		require.ErrorContains(t, err, "stop the workers")
		_, err = exportDuring(func() { b.exec("DELETE FROM kvonce_inbox_messages") }, false)
		require.NoError(t, err, "another consumer's worker may delete expired rows")
	})
}

func TestExportNoticesAHandlerThatHasNotCommitted(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		b.consume(inbox, newQueue(payment(0)), credit)
		tx, done := b.begin(), make(chan error, 1)
		_, err := inbox.Once(t.Context(), tx, payment(1), credit)
		require.NoError(t, err)
		read := make(chan struct{})
		go func() {
			hasRead := sync.OnceFunc(func() { close(read) })
			_, err := inbox.Export(t.Context(), io.Discard, inboxfile.ExportOptions{OnProgress: func(inboxfile.Progress) { hasRead() }})
			done <- err
		}()
		<-read
		time.Sleep(2 * time.Second) // An export that ignores the transaction ends after 1 s.
		require.NoError(t, tx.Commit())
		require.ErrorContains(t, <-done, "stop the workers")
	})
}

func TestExportReportsAFailedWrite(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		_, err := b.open().ImportKeys(t.Context(), paymentKeys(3), inboxfile.ImportOptions{Result: make([]byte, 100_000)})
		require.NoError(t, err)
		r, w := io.Pipe()
		require.NoError(t, r.Close())
		_, err = b.open().Export(t.Context(), w, inboxfile.ExportOptions{})
		require.ErrorIs(t, err, io.ErrClosedPipe)
		require.Zero(t, b.db.Stats().InUse)
	})
}

// clusterExport returns a file with the items, in which BODY stands for the fingerprint of payment 0.
func clusterExport(items ...string) string {
	file := `{"format":"kvonce-inbox","version":1,"store":"cluster","consumer":"payments"}` + "\n"
	for _, item := range items {
		file += strings.ReplaceAll(item, "BODY", fmt.Sprintf(`"fingerprint":"%x"`, sha256.Sum256(payment(0).Body))) + "\n"
	}
	return file + fmt.Sprintf(`{"type":"end","items":%d,"sha256":"%x"}`, len(items), sha256.Sum256([]byte(file)))
}

func TestImportMergesAClustersItems(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		b.consume(inbox, newQueue(ordered(1, "a", 5), ordered(2, "b", 5)), credit)
		options, reasons := collectReasons()
		report, err := inbox.Import(t.Context(), strings.NewReader(clusterExport(
			`{"type":"entity","entity":"a","sequence":"10"}`, `{"type":"entity","entity":"b","sequence":"4"}`,
			`{"type":"message","key":"payment-1","state":"completed",BODY}`,
			`{"type":"message","key":"dead","state":"dead","entity":"a","failures":9,BODY}`,
			`{"type":"message","key":"waiting","state":"released","entity":"a",BODY}`,
			`{"type":"dead_letter","key":"expired","reason":"rejected",BODY}`,
			`{"type":"dead_letter","key":"unsent","reason":"resolved","never_sent":true,BODY}`,
			`{"type":"dead_letter","key":"retried","reason":"rejected","retried":true,BODY}`)), options)
		require.ErrorIs(t, err, client.ErrConflict)
		require.Equal(t, inboxfile.Report{Imported: 6, Found: 1, Rejected: 1}, report)
		require.Equal(t, map[string]inboxfile.Reason{"payment-1": inboxfile.Conflict}, reasons)
		require.Equal(t, [][]string{{"00000000000000000010", "pinned"}, {"00000000000000000005", "NULL"}}, b.table(fmt.Sprintf(
			"SELECT last_sequence, CASE WHEN expires_at > %d THEN 'pinned' END FROM kvonce_inbox_entities ORDER BY entity",
			time.Now().Add(century).UnixMilli())))
		require.Zero(t, b.rows("failures"))
		for key, want := range map[string]error{"dead": client.ErrDead, "expired": client.ErrDead, "unsent": client.ErrDead,
			"waiting": nil, "retried": nil} {
			receipt, err := b.once(inbox, client.Message{Key: key, Body: payment(0).Body}, credit)
			require.ErrorIs(t, err, want, key)
			require.False(t, receipt.Duplicate, key)
		}
	})
}

func TestImportReportsRejectedRowsThatTheExportLacks(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		b.createStates(inbox)
		options, reasons := collectReasons()
		_, err := inbox.Import(t.Context(), strings.NewReader(clusterExport()), options)
		require.ErrorIs(t, err, client.ErrConflict)
		require.Equal(t, map[string]inboxfile.Reason{"payment-0": inboxfile.Leftover, "payment-2": inboxfile.Leftover}, reasons)
	})
}

func TestImportRefusesWhatSQLCannotRepresent(t *testing.T) {
	onEach(t, allDialects[:1], func(t *testing.T, b *bank) {
		const done, drop = `"message","state":"completed",BODY,`, "DropUnsupportedResults"
		inbox, tooLarge := b.open(), strings.Repeat("x", sqlinbox.MaxResultBytes+1)
		for _, c := range []struct{ item, remedy string }{
			{`"stop"`, "unstop"},
			{`"dead_letter","reason":"key_conflict",BODY`, "discard"},
			{`"dead_letter","reason":"rejected","replaced_by":"01",BODY`, "discard"},
			{`"dead_letter","reason":"rejected","redriven_as":"b","redrive_key":"r",BODY`, "ClosedAsStale"},
			{`"dead_letter","reason":"resolved",BODY`, "ClosedAsStale"},
			{`"dead_letter","reason":"resolved","never_sent":true`, "ClosedAsStale"},
			{`"message","state":"dead","final":true,BODY`, "ClosedAsStale"},
			{`"message","state":"dead","any_fingerprint":true`, "ClosedAsStale"},
			{`"message","state":"completed"`, "list of keys"},
			{done + `"result_gone":true`, drop},
			{done + `"compare_failed":true`, drop},
			{done + `"result":"kvonce-declined:{}"`, drop},
			{done + `"result":"` + tooLarge + `"`, drop},
		} {
			file := clusterExport(`{"type":`+done+`"key":"fine"}`, `{"key":"odd","type":`+c.item+"}")
			_, err := b.importText(inbox, file)
			require.ErrorContains(t, err, c.remedy)
			require.Zero(t, b.rows("messages"))
			_, err = inbox.Import(t.Context(), strings.NewReader(file), inboxfile.ImportOptions{DropUnsupportedResults: true})
			require.Equal(t, c.remedy == drop, err == nil, err)
			if err == nil {
				b.requireDuplicates(inbox, "null", "odd")
				b.exec("DELETE FROM kvonce_inbox_messages")
			}
			_, err = inbox.Import(t.Context(), strings.NewReader(file), inboxfile.ImportOptions{ClosedAsStale: true})
			require.Equal(t, c.remedy == "ClosedAsStale", err == nil, err)
			if err == nil {
				require.ErrorIs(t, inbox.Retry(t.Context(), "odd"), client.ErrNotFound)
				_, err = b.once(inbox, client.Message{Key: "odd", Body: payment(0).Body}, credit)
				require.ErrorIs(t, err, client.ErrStale)
				b.exec("DELETE FROM kvonce_inbox_messages")
			}
		}
	})
}
