package integration

import (
	"database/sql"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// requireRemedy opens an inbox and an outbox. Each must warn once, or not at all without a remedy.
func (b *bank) requireRemedy(db *sql.DB, remedy string) {
	b.t.Helper()
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	require.NoError(b.t, sqlinbox.CreateSchema(b.t.Context(), db, b.Dialect))
	b.openOn(db, sqlinbox.WithLogger(logger))
	b.openOutboxOn(db, "events", sqloutbox.WithLogger(logger))
	if remedy == "" {
		require.NotContains(b.t, log.String(), "a crash can lose")
	} else {
		require.Equal(b.t, 2, strings.Count(log.String(), "; set "+remedy+`"`), log.String())
	}
}

// The cases for WAL mode set _sync, because the default is NORMAL in mattn/go-sqlite3, but FULL in
// modernc.org/sqlite.
func TestOpenWarnsOfUnsafeSQLiteSettings(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		for settings, remedy := range map[string]string{
			"":                               "PRAGMA synchronous = EXTRA",
			"_sync=FULL":                     "PRAGMA synchronous = EXTRA",
			"_journal_mode=WAL&_sync=NORMAL": "PRAGMA synchronous = FULL",
			"_sync=EXTRA":                    "",
			"_journal_mode=WAL&_sync=FULL":   "",
			"mode=memory":                    "",
		} {
			file := filepath.Join(t.TempDir(), "db")
			b.requireRemedy(b.closing(sql.OpenDB(sqliteConnector("file:"+file+"?"+settings))), remedy)
		}
	})
}

// TestSQLInbox in sdk/conformance has a server with safe settings.
func TestOpenWarnsOfUnsafePostgresSettings(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		b.requireRemedy(b.db, "fsync = on")
		b.requireRemedy(b.openFromPool("synchronous_commit=off"), "fsync = on and synchronous_commit = on")
	})
}

func TestOpenWarnsOfUnsafeMySQLSettings(t *testing.T) {
	t.Parallel()
	b := &bank{database: newDatabase(t, sqlinbox.MySQL, func() (*sqlserver.Server, error) {
		server, err := sqlserver.StartSelected("log-bin=binlog", "server-id=1", "sync-binlog=0", "loose-debug-no-sync",
			"innodb-flush-log-at-trx-commit=2", "innodb-log-file-size=8M", "innodb-file-per-table=0")
		if err == nil {
			t.Cleanup(func() { require.NoError(t, server.Close()) })
		}
		return server, err
	})}
	b.requireRemedy(b.db, "innodb_flush_log_at_trx_commit = 1 and sync_binlog = 1")
	b.exec("SET GLOBAL innodb_flush_log_at_trx_commit = 1", "SET GLOBAL sync_binlog = 1")
	b.requireRemedy(b.db, "")
}
