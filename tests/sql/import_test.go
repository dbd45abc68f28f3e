package integration

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

func paymentKeys(n int) (keys []string) {
	for _, m := range payments(n) {
		keys = append(keys, m.Key)
	}
	return keys
}

func (b *bank) requireDuplicates(inbox *sqlinbox.Inbox, result string, keys ...string) {
	b.t.Helper()
	for _, key := range keys {
		receipt, err := b.once(inbox, client.Message{Key: key, Body: payment(0).Body}, credit)
		require.NoError(b.t, err)
		require.Equal(b.t, client.Receipt{Duplicate: true, Result: []byte(result)}, receipt, key)
	}
}

// collectReasons returns options that record why each key is rejected.
func collectReasons() (inboxfile.ImportOptions, map[string]inboxfile.Reason) {
	reasons := map[string]inboxfile.Reason{}
	return inboxfile.ImportOptions{OnRejected: func(r inboxfile.Rejection) { reasons[r.Key] = r.Reason }}, reasons
}

func TestImportedKeysAreDuplicates(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		odd := []string{"a", "A", "a ", "007", "7", "\x00\xff\\", strings.Repeat("é", 2048), "a"}
		keys := append(paymentKeys(1100), odd...)
		for _, dryRun := range []bool{true, false} {
			require.Zero(t, b.rows("messages"))
			report, err := inbox.ImportKeys(ctx, keys, inboxfile.ImportOptions{DryRun: dryRun, Raw: true})
			require.NoError(t, err)
			require.Equal(t, inboxfile.Report{Imported: 1107, Found: 1}, report)
		}
		b.exec("UPDATE kvonce_inbox_messages SET expires_at = 1") // A key that is found must not be cleaned up.
		_, err := inbox.ImportKeys(ctx, keys, inboxfile.ImportOptions{Raw: true})
		require.NoError(t, err)
		report, err := inbox.Import(ctx, strings.NewReader("n,id\r\n1,a\r\n2,b\r\n"),
			inboxfile.ImportOptions{Column: "id", Result: []byte("{}")})
		require.NoError(t, err)
		require.Equal(t, inboxfile.Report{Imported: 1, Found: 1}, report)
		b.requireDuplicates(inbox, "null", odd...)
		b.requireDuplicates(inbox, "{}", "b")
		requireDeadLetters(t, b.consume(inbox, newQueue(payment(0), payment(1099), payment(1100)), credit))
		b.requireBalances(payment(1100))
		b.requireFullRetention()

		for key, imported := range map[string]int64{payment(0).Key: 1, payment(1100).Key: 0} {
			check := strings.NewReplacer("CONSUMER", consumer, "MESSAGE_KEY", key).Replace(b.runbook("imported key"))
			require.Equal(t, imported, b.number(check), key)
		}
	})
}

func (b *bank) requireFullRetention() {
	expiry := time.UnixMilli(b.number("SELECT MIN(expires_at) FROM kvonce_inbox_messages"))
	require.WithinDuration(b.t, time.Now().Add(sqlinbox.DefaultRetention), expiry, time.Hour)
}

func TestImportReportsUnfinishedKeysAndKeepsThem(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		const others = "SELECT * FROM kvonce_inbox_messages WHERE state <> 'done' ORDER BY id"
		inbox := b.open()
		b.createStates(inbox)
		before := b.table(others)
		options, reasons := collectReasons()
		report, err := inbox.ImportKeys(t.Context(), paymentKeys(5), options)
		require.ErrorIs(t, err, client.ErrConflict)
		require.Equal(t, inboxfile.Report{Imported: 1, Found: 1, Rejected: 3}, report)
		require.Equal(t, map[string]inboxfile.Reason{"payment-0": inboxfile.Dead, "payment-1": inboxfile.Unfinished,
			"payment-2": inboxfile.Unfinished}, reasons)
		require.Equal(t, before, b.table(others))
	})
}

func TestImportReportsAKeyThatAWorkerTakesMeanwhile(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		inbox, result := b.open(), make(chan error, 1)
		options, reasons := collectReasons()
		_, err := inbox.Once(t.Context(), b.begin(), payment(0), creditThen(func(tx *sql.Tx, _ client.Message) error {
			go func() {
				_, err := inbox.ImportKeys(t.Context(), paymentKeys(2), options)
				result <- err
			}()
			b.awaitBlocked("messages")
			return tx.Commit()
		}))
		require.Error(t, err)
		require.ErrorIs(t, <-result, client.ErrConflict)
		require.Equal(t, map[string]inboxfile.Reason{"payment-0": inboxfile.Unfinished}, reasons)
	})
}

func TestImportSurvivesLostConnections(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.db.SetMaxOpenConns(1)
		report, err := b.open().ImportKeys(t.Context(), paymentKeys(1001),
			inboxfile.ImportOptions{OnProgress: func(inboxfile.Progress) { b.exec(cutAfterCommit) }})
		require.NoError(t, err)
		require.Equal(t, inboxfile.Report{Imported: 1001}, report)
		require.EqualValues(t, 1001, b.rows("messages"))
	})
}

func TestImportNoticesThatTheDatabaseLostABatch(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		_, err := b.open().ImportKeys(t.Context(), paymentKeys(1001), inboxfile.ImportOptions{OnProgress: func(p inboxfile.Progress) {
			if p.Phase == inboxfile.Importing && p.Done == 1000 {
				b.exec("DELETE FROM kvonce_inbox_messages")
			}
		}})
		require.ErrorContains(t, err, "repeat it before the workers start: the database has lost")
	})
}

func TestCancelledImportCanBeRepeated(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		_, err := b.open().ImportKeys(ctx, paymentKeys(1001), inboxfile.ImportOptions{OnProgress: func(p inboxfile.Progress) {
			if p.Phase == inboxfile.Importing {
				cancel()
			}
		}})
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, client.Unknown, client.OutcomeOf(err))
		report, err := b.open().ImportKeys(t.Context(), paymentKeys(1001), inboxfile.ImportOptions{})
		require.NoError(t, err)
		require.Equal(t, inboxfile.Report{Imported: 1, Found: 1000}, report)
	})
}

func TestDocumentedStatementImportsATable(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		statement := doctest.Blocks(t, "docs/operations/migration.md", "migrate-"+string(b.Dialect))[0].Text
		statement = strings.ReplaceAll(statement, "debits", consumer)
		inbox, postgres := b.open(), b.Dialect == sqlinbox.Postgres
		for _, c := range []struct {
			postgres, mysql string
			keys            []string
		}{
			{"text", "text CHARACTER SET utf8mb4", []string{"a", "A", "a ", `\x41`, `a\\b'`, "支付🙂", strings.Repeat("é", 2048)}},
			{"char(20)", "char(20) CHARACTER SET latin1", []string{"ação", "ação"}},
			{"bigint", "bigint", []string{"9007199254740993", "-1"}},
			{"uuid", choose(sqlserver.MySQLSelected(), "char(36)", "uuid"), []string{"f47ac10b-58cc-4372-a567-0e02b2c3d479"}},
		} {
			b.exec(fmt.Sprintf("CREATE TABLE processed_messages (token int, message_id %s)", choose(postgres, c.postgres, c.mysql)),
				"INSERT INTO processed_messages VALUES (0, NULL)")
			for _, key := range c.keys {
				_, err := b.db.Exec("INSERT INTO processed_messages VALUES (0, "+choose(postgres, "$1::"+c.postgres, "?")+")", key)
				require.NoError(t, err)
			}
			b.exec(statement, "UPDATE kvonce_inbox_messages SET expires_at = 1", statement, "DROP TABLE processed_messages")
			b.requireFullRetention()
			b.requireDuplicates(inbox, "null", c.keys...)
			require.EqualValues(t, len(slices.Compact(c.keys)), b.rows("messages"))
			b.exec("DELETE FROM kvonce_inbox_messages")
		}
	})
}
