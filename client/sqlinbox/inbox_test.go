package sqlinbox

import (
	"database/sql"
	"encoding/hex"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// The tests that need a database are in the module in tests/sql.

// Row IDs are stored, and the other clients compute them too.
func TestRowIDIsStable(t *testing.T) {
	id := (&Inbox{consumer: "payments"}).rowID("order-1")
	require.Equal(t, "75166ca03ab7dd232789431d22452da9e28219305bf74f5c0d53098a8768e5ad", hex.EncodeToString(id))
}

func TestOpenRejectsInvalidOptions(t *testing.T) {
	db := new(sql.DB) // Open must not use it.
	for _, c := range []struct {
		option Option
		want   string
	}{
		{WithTablePrefix(""), "WithTablePrefix"},
		{WithTablePrefix("a; DROP TABLE b"), "WithTablePrefix"},
		{WithTablePrefix("a\n"), "WithTablePrefix"},
		{WithTablePrefix(strings.Repeat("a", 41)), "WithTablePrefix"},
		{WithRetention(time.Microsecond), "WithRetention"},
		{WithIsolation(sql.LevelLinearizable), "WithIsolation"},
		{WithHandlerTimeout(-1), "WithHandlerTimeout"},
		{WithMaxAttempts(-1), "WithMaxAttempts"},
		{WithBackoff(time.Minute, time.Second), "WithBackoff"},
		{WithLogger(nil), "WithLogger"},
	} {
		_, err := Open(t.Context(), db, Postgres, "payments", c.option)
		require.ErrorIs(t, err, client.ErrInvalid)
		require.ErrorContains(t, err, c.want)
	}
	_, err := Open(t.Context(), db, "oracle", "payments")
	require.ErrorContains(t, err, `unknown dialect "oracle"`)
	_, err = Open(t.Context(), db, Postgres, "")
	require.ErrorContains(t, err, "consumer name")
}

func TestPrefixReplacesEveryTableName(t *testing.T) {
	for _, dialect := range []Dialect{Postgres, MySQL, SQLite} {
		schema, err := Schema(dialect, WithTablePrefix("billing"))
		require.NoError(t, err)
		require.Contains(t, schema, "CREATE TABLE IF NOT EXISTS billing_messages")
		require.NotContains(t, schema, defaultPrefix)
		for name, text := range (&config{dialect: dialect, prefix: "billing"}).loadStatements() {
			require.NotContains(t, text, defaultPrefix, name)
		}
	}
}
