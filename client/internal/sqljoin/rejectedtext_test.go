package sqljoin

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

func TestOnlyEvidentWritesAreRejected(t *testing.T) {
	for statement, writes := range map[string]bool{
		"-- name: Add :exec\nINSERT INTO a VALUES (1)":           true,
		"WITH b AS (DELETE FROM a RETURNING id) SELECT * FROM b": true,
		"SELECT credit(1)":                       true,
		"SET LOCAL role = a; UPDATE b SET c = 1": true,
		Unknown:                                  true,
		"SELECT trim(a) FROM b FOR UPDATE;":      false,
		"WITH b AS (SELECT 'insert into c; delete d') SELECT * FROM b":    false,
		"WITH b AS (SELECT 1) /* do not DELETE FROM c */ SELECT a FROM b": false,
		"SET TRANSACTION READ ONLY":                                       false,
		"EXPLAIN SELECT * FROM a":                                         false,
		"VALUES (1), (2)":                                                 false,
		"PRAGMA table_info(a)":                                            false,
		"SELECT key FROM jsonb_each($1)":                                  false,
		"SHOW search_path":                                                false,
	} {
		assert.Equal(t, writes, evidentlyWrites(sqldb.Postgres, []string{statement}), statement)
	}
}

func TestOrdinaryReadsAreNotRejected(t *testing.T) {
	for dialect, statements := range map[string][]string{
		sqldb.Postgres: {
			"SELECT k FROM pg_catalog.unnest($1) e JOIN rates ON k = e",
			`SELECT to_char((SELECT max(k) FROM "rates"), '9')`,
			"SELECT k IS DISTINCT FROM trim('a') FROM rates",
			"SELECT set_config('app.tenant', $1, true)",
			"SELECT clock_timestamp(), CAST(1.5 AS decimal(10, 2))",
		},
		sqldb.MySQL: {
			"SELECT IF(EXISTS(SELECT 1 FROM rates), 1, 0)",
			"# a comment\nSELECT k FROM rates",
			`SELECT k FROM rates WHERE k = 'it\'s; update later' OR k = "a; delete it"`,
			"SELECT UUID(), UTC_TIMESTAMP()",
		},
	} {
		for _, statement := range statements {
			assert.False(t, evidentlyWrites(dialect, []string{statement}), statement)
		}
	}
}

func TestSessionLocksAreRecognizedOutsideQuotesAndComments(t *testing.T) {
	for dialect, statements := range map[string]map[string]bool{
		sqldb.Postgres: {
			"SELECT PG_ADVISORY_LOCK ($1)":                           true,
			`SELECT 'a\', pg_catalog.pg_try_advisory_lock(1), 'b'`:   true,
			"SELECT pg_advisory_lock_shared($1, $2)":                 true,
			"DO $$ BEGIN PERFORM pg_advisory_lock(1); END $$":        true,
			"SELECT pg_advisory_xact_lock(1), pg_advisory_unlock(1)": false,
			"SELECT get_lock(1) -- not pg_advisory_lock(1)":          false,
			`SELECT 'it''s #1: pg_advisory_lock(1)'`:                 false,
			`SELECT E'it\'s pg_advisory_lock(1)'`:                    false,
			"SELECT $a$ pg_advisory_lock(1) $a$":                     false,
		},
		sqldb.MySQL: {
			"DO Get_Lock('a', 0)":                        true,
			`SELECT 'it\'s', GET_LOCK('a', 0)`:           true,
			`SELECT 'it\'s GET_LOCK(a)', "GET_LOCK(b)"`:  false,
			"SELECT budget_lock(1) # not GET_LOCK(1, 0)": false,
		},
		sqldb.SQLite: {"SELECT get_lock(1)": false},
	} {
		for statement, locks := range statements {
			assert.Equal(t, locks, takesSessionLock(dialect, []string{statement}), statement)
		}
	}
}
