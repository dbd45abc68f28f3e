package sqljoin

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOnlyPlainQueriesCountAsReads(t *testing.T) {
	for statement, writes := range map[string]bool{
		"-- name: Count :one\nselect COUNT(*) FROM a WHERE id IN (1, 2);": false,
		"/* a * b */ SELECT updated_at FROM a":                            false,
		"WITH b AS (SELECT id FROM a) SELECT * FROM b":                    false,
		"WITH b AS (DELETE FROM a RETURNING id) SELECT * FROM b":          true,
		"SELECT * FROM a FOR UPDATE":                                      true,
		"SELECT * INTO b FROM a":                                          true,
		`SELECT "transfer" (1)`:                                           true,
		"SELECT 1; TRUNCATE a":                                            true,
		"/* SELECT */ CALL transfer":                                      true,
		Unknown:                                                           true,
	} {
		assert.Equal(t, writes, mayWrite(statement), statement)
	}
}

func TestQuotedValuesDoNotCountAsWrites(t *testing.T) {
	for _, statement := range []string{
		`SELECT "c"."id" FROM "companies" AS "c" WHERE (name = 'Acme (UK)')`,
		"SELECT `a` FROM b WHERE c IN ('delete', 'O''Brien (Ltd)', 'a; b')",
		"-- name: Find :one\nSELECT a FROM b /* by name */ WHERE c = 'move into (x)' AND d = $1",
		`SELECT a FROM b WHERE c = '{"tags": ["a (b)"]} -- /* '`,
	} {
		assert.False(t, mayWrite(statement), statement)
	}
}

// In some dialect, each of these statements calls transfer, although that seems to be in a value.
func TestAmbiguousQuotesHideNoWrite(t *testing.T) {
	for _, statement := range []string{
		"SELECT 'a', transfer(1), 'b'",
		`SELECT 'it\'s', transfer(1), ''`,
		"SELECT 1 # it's\n, transfer(1), ''",
		"SELECT $$'$$, transfer(1), ''",
		"SELECT $é$'$é$, transfer(1), ''",
		"SELECT /*! '*/' , */ transfer(1), ''",
		"SELECT /*M! transfer(1), */ ''",
		`SELECT a AS "it's", transfer(1), ''`,
		"SELECT a AS `it's`, transfer(1), ''",
		"SELECT a AS [it's], transfer(1), ''",
		"SELECT a -- it's\n, transfer(1), ''",
		"SELECT a /* it's */, transfer(1), ''",
		"SELECT 1--1, transfer(1), ''",
		"SELECT /* /* */ it's */ transfer(1), ''",
	} {
		assert.True(t, mayWrite(statement), statement)
	}
}

func TestOnlyEvidentWritesWait(t *testing.T) {
	for statement, waits := range map[string]bool{
		"SELECT round(a) FROM b FOR UPDATE":                            false,
		"WITH b AS (SELECT a FROM c FOR UPDATE) SELECT sign(a) FROM b": false,
		"WITH b AS (SELECT 1) UPDATE a\nSET c = 1":                     true,
		"with b as (delete from a returning id) select 1":              true,
		"(SELECT a FROM b) UNION (SELECT a FROM unnest($1))":           false,
		"SELECT credit($1)":                                            true,
		"SELECT a FROM bank.credit($1)":                                true,
		"SELECT extract(year FROM age(born)) FROM a":                   false,
		"SELECT nextval('orders')":                                     false,
		"SELECT credit('gift from Ada') -- from a":                     true,
		"SELECT EXISTS(SELECT 1 FROM a WHERE trim(b) = $1)":            false,
		"WITH r AS (SELECT * FROM credit(1)) SELECT a FROM r":          true,
		"(SELECT credit(1))":                                           true,
		"CALL transfer":                                                true,
		Unknown:                                                        true,
	} {
		assert.Equal(t, waits, isWrite(statement), statement)
	}
}

func TestRollbackEndsTheTransactionUnlessItNamesASavepoint(t *testing.T) {
	for statement, ends := range map[string]bool{
		"rollback": true, "\n-- undo\nABORT WORK;": true, "ROLLBACK /* back to it */": true, "ROLLBACK AND CHAIN": true,
		"ROLLBACK TO a": false, "rollback transaction to savepoint a": false, "SELECT 'ROLLBACK'": false,
	} {
		assert.Equal(t, ends, endsTransaction(statement), statement)
	}
}
