package integration

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

var recordTo = flag.String("record", "", "`directory` in which TestDumpOfCurrentVersionCanBeUsed saves its dumps")

// century keeps the recorded rows from expiring.
const century = 100 * 365 * 24 * time.Hour

// The messages of a dump, named after the state in which they are left.
var (
	recordedDone          = ordered(0, "alice", 10)
	recordedStale         = ordered(1, "alice", 9)
	recordedDead          = ordered(2, "bob", 1)
	recordedReadmitted    = payment(3)
	recordedUncertain     = payment(4)
	recordedFailing       = payment(5)
	recordedExpired       = payment(6)
	recordedFingerprinted = client.Message{Key: "binary \x00\xff", Body: payment(7).Body, Fingerprint: []byte{0, 1, 0xff}}
)

var recordedEvent = sqloutbox.Event{Key: "alice/new", Topic: "payments", OrderKey: "alice",
	Headers: map[string]string{"Trace-Id": `"é"`}, Body: []byte{0, 1, 0xff}}

// The current version works on the tables and rows that each release wrote.
func TestDumpsOfEarlierReleasesCanBeUsed(t *testing.T) {
	t.Parallel()
	versions := released.Supporting(4) // The SQL inbox came with the release that added this level.
	require.NotEmpty(t, versions)
	for _, version := range versions {
		dir := doctest.Path(t, "internal/testkit/released/record/testdata/"+version[:7]+"/sql")
		for _, dialect := range allDialects {
			t.Run(released.Numbers[version]+"/"+string(dialect), func(t *testing.T) {
				t.Parallel()
				name := filepath.Join(dir, string(dialect))
				loadDump(t, dialect, readDump(t, name)).requireRecordedStates()
				if released.Levels[version] >= 5 { // The outbox came with this level.
					loadDump(t, dialect, readDump(t, name+".outbox")).requireRecordedEvents()
				}
				if released.Levels[version] >= 6 { // So did exports with this one.
					requireImportable(t, dialect, name)
				}
			})
		}
	}
}

// This test keeps the recording of the next release working. With -record, it saves that recording.
func TestDumpOfCurrentVersionCanBeUsed(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		name := filepath.Join(cmp.Or(*recordTo, t.TempDir()), string(b.Dialect))
		b.writeRecordedStates()
		schema, err := sqlinbox.Schema(b.Dialect)
		require.NoError(t, err)
		saveDump(t, name, schema, b.dumpTable("kvonce_inbox_messages", "*")+
			b.dumpTable("kvonce_inbox_entities", "*")+b.dumpTable("kvonce_inbox_failures", "*"))
		loadDump(t, b.Dialect, readDump(t, name)).requireRecordedStates()
		b.saveExport(name)
		requireImportable(t, b.Dialect, name)

		b.writeRecordedEvents()
		schema, err = sqloutbox.Schema(b.Dialect)
		require.NoError(t, err)
		saveDump(t, name+".outbox", schema, b.dumpTable("kvonce_outbox_events", // without generated columns
			"outbox, event_key, topic, order_key, headers, body, created_at, failures, retry_at, last_error"))
		loadDump(t, b.Dialect, readDump(t, name+".outbox")).requireRecordedEvents()
	})
}

func (b *bank) saveExport(name string) {
	var export bytes.Buffer
	_, err := b.open().Export(b.t.Context(), &export, inboxfile.ExportOptions{})
	require.NoError(b.t, err)
	require.NoError(b.t, os.WriteFile(name+".export.jsonl", export.Bytes(), 0o644))
}

// requireImportable imports the file of saveExport into empty tables.
func requireImportable(t *testing.T, dialect sqlinbox.Dialect, name string) {
	export, err := os.ReadFile(name + ".export.jsonl")
	require.NoError(t, err)
	schema, err := sqlinbox.Schema(dialect)
	require.NoError(t, err)
	b := loadDump(t, dialect, schema)
	inbox := b.open(sqlinbox.WithRetention(century))
	_, err = inbox.Import(t.Context(), bytes.NewReader(export), inboxfile.ImportOptions{})
	require.NoError(t, err)
	b.requireRecordedDecisions(inbox)
}

func saveDump(t *testing.T, name, schema, rows string) {
	require.NoError(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755),
		os.WriteFile(name+".schema.sql", []byte(schema), 0o644), os.WriteFile(name+".rows.sql", []byte(rows), 0o644)))
}

func readDump(t *testing.T, name string) string {
	schema, err := os.ReadFile(name + ".schema.sql")
	require.NoError(t, err)
	rows, err := os.ReadFile(name + ".rows.sql")
	require.NoError(t, err)
	return string(schema) + string(rows)
}

// writeRecordedEvents leaves a failing event, one that it blocks, and one that no relay has seen.
func (b *bank) writeRecordedEvents() {
	outbox := b.openOutbox()
	b.add(outbox, "alice/failing", "alice/blocked")
	stop := b.relay(outbox, func(context.Context, sqloutbox.Event) error { return errors.New("no such topic") })
	b.awaitStatus(outbox, 2, 1)
	stop()
	tx := b.begin()
	require.NoError(b.t, outbox.Add(b.t.Context(), tx, recordedEvent))
	require.NoError(b.t, tx.Commit())
}

// requireRecordedEvents checks that the events of writeRecordedEvents are published intact and in order.
func (b *bank) requireRecordedEvents() {
	outbox := b.openOutbox()
	b.awaitStatus(outbox, 3, 1)
	var d destination
	stop := b.relay(outbox, d.publish)
	b.awaitStatus(outbox, 0, 0)
	stop()
	require.Equal(b.t, []string{"alice/failing", "alice/blocked", recordedEvent.Key}, d.keys())
	require.Equal(b.t, recordedEvent, d.events[2])
}

// writeRecordedStates leaves a message in each state that the tables can hold.
func (b *bank) writeRecordedStates() {
	retention := sqlinbox.WithRetention(century)
	inbox := b.open(retention)
	for _, m := range []client.Message{recordedDone, recordedStale, recordedFingerprinted} {
		b.consume(inbox, newQueue(m), credit)
	}
	b.consume(inbox, newQueue(recordedDead, recordedReadmitted), creditThen(func(*sql.Tx, client.Message) error {
		return client.GiveUp(errors.New("no such account"))
	}))
	require.NoError(b.t, inbox.Retry(b.t.Context(), recordedReadmitted.Key))
	b.consume(inbox, newQueue(recordedUncertain), creditThen(func(tx *sql.Tx, _ client.Message) error { return tx.Commit() }))

	failed := b.observed("handler_failed")
	stop := b.start(b.open(retention, sqlinbox.WithMaxAttempts(3), sqlinbox.WithBackoff(time.Hour, time.Hour)),
		newQueue(recordedFailing), creditThen(func(*sql.Tx, client.Message) error { return errors.New("timed out") }))
	b.await("a failure", func() bool { return b.observed("handler_failed") > failed })
	stop()

	// This comes last, because a worker deletes expired rows.
	brief := b.open(sqlinbox.WithRetention(time.Millisecond))
	b.clean(brief) // It ends the raise to a century, which would extend the row.
	b.apply(brief, recordedExpired)
}

// requireRecordedStates checks that each message of writeRecordedStates continues from its state.
func (b *bank) requireRecordedStates() {
	t, ctx, inbox := b.t, b.t.Context(), b.open()
	recorded := b.rows("messages")
	b.await("the deletion of the expired row", func() bool {
		b.clean(inbox)
		return b.rows("messages") == recorded-1
	})
	b.requireRecordedDecisions(inbox)
	b.requireBalances()

	require.NoError(t, inbox.Retry(ctx, recordedDead.Key))
	require.NoError(t, inbox.ResolveNotApplied(ctx, recordedUncertain.Key))
	runnable := []client.Message{recordedDead, recordedReadmitted, recordedUncertain, recordedExpired, ordered(8, "alice", 11)}
	require.Empty(t, b.consume(inbox, newQueue(runnable...), credit).deadLetters())
	b.requireBalances(runnable...)

	var attempts atomic.Int64
	b.consume(b.open(sqlinbox.WithMaxAttempts(3)), newQueue(recordedFailing),
		func(context.Context, *sql.Tx, client.Message) ([]byte, error) {
			attempts.Add(1)
			return nil, errors.New("timed out again")
		})
	require.EqualValues(t, 2, attempts.Load(), "the recorded failure counts")
}

// requireRecordedDecisions delivers the messages that the recorded rows must keep from running.
func (b *bank) requireRecordedDecisions(inbox *sqlinbox.Inbox) {
	for _, m := range []client.Message{recordedDone, recordedFingerprinted} {
		receipt, err := b.once(inbox, m, credit)
		require.NoError(b.t, err)
		require.Equal(b.t, client.Receipt{Duplicate: true, Result: []byte("credited " + m.Key)}, receipt)
	}
	for _, c := range []struct {
		message client.Message
		want    error
	}{
		{client.Message{Key: recordedDone.Key, Body: payment(9).Body}, client.ErrConflict},
		{recordedStale, client.ErrStale},
		{ordered(10, "alice", 10), client.ErrStale},
		{recordedDead, client.ErrDead},
		{recordedUncertain, client.ErrUncertain},
	} {
		_, err := b.once(inbox, c.message, credit)
		require.ErrorIs(b.t, err, c.want, c.message.Key)
	}
}

// loadDump returns a new bank whose tables are created and filled by the dump's statements.
func loadDump(t *testing.T, dialect sqlinbox.Dialect, dump string) *bank {
	b := &bank{database: newDatabase(t, dialect, sharedServers[dialect]), decisions: map[string]int{}}
	b.exec(strings.Split(strings.TrimSpace(strings.ReplaceAll(dump, "\r\n", "\n")), ";\n")...)
	b.createAccounts(accounts)
	return b
}

// dumpTable returns an INSERT statement for the selected columns of each row.
func (b *bank) dumpTable(table, selected string) string {
	rows, err := b.db.Query("SELECT " + selected + " FROM " + table + " ORDER BY id")
	require.NoError(b.t, err)
	defer rows.Close()
	columns, err := rows.Columns()
	require.NoError(b.t, err)
	var dump strings.Builder
	for rows.Next() {
		values, literals := make([]any, len(columns)), make([]string, len(columns))
		for i := range values {
			values[i] = new(any)
		}
		require.NoError(b.t, rows.Scan(values...))
		for i, value := range values {
			literals[i] = b.literal(*value.(*any))
		}
		fmt.Fprintf(&dump, "INSERT INTO %s (%s) VALUES (%s);\n", table, strings.Join(columns, ", "), strings.Join(literals, ", "))
	}
	require.NoError(b.t, rows.Err())
	return dump.String()
}

func (b *bank) literal(value any) string {
	switch value := value.(type) {
	case nil:
		return "NULL"
	case []byte:
		return fmt.Sprintf(choose(b.Dialect == sqlinbox.Postgres, `'\x%x'`, "X'%x'"), value)
	case string:
		return "'" + strings.ReplaceAll(value, "'", "''") + "'"
	}
	return fmt.Sprint(value)
}
