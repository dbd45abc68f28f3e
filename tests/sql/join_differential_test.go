package integration

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

var (
	joinSeeds     = flag.Uint64("join-seeds", 25, "random programs for each database in TestJoinAgreesWith*")
	firstJoinSeed = flag.Uint64("join-first-seed", 1, "the seed of the first of those programs")
)

// The programs stay clear of what joinDifferences lists.
func TestJoinAgreesWithThePool(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		joined := b.closing(sqlidempotent.Join(b.db))
		differential{b, createDiffSchema(b), b.open()}.compare(t, diffOnSQL(b.db), diffOnSQL(joined))
	})
}

func TestJoinAgreesWithThePgxPool(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		schema, pool := createDiffSchema(b), b.poolWithMoods()
		db := b.closing(stdlib.OpenDBFromPool(pool))
		differential{b, schema, b.openOn(db)}.compare(t, diffOnPgx(pool), diffOnPgx(kvpgx.Join(pool, db)))
	})
}

// diffDriver returns the database on which a program runs.
type diffDriver func(*diffProgram) diffSession

// diffCaller calls a function with a context, and returns the status of its request, if any.
type diffCaller func(func(context.Context)) (status int)

type differential struct {
	*bank
	schema diffSchema
	inbox  *sqlinbox.Inbox
}

func (d differential) compare(t *testing.T, pool, joined diffDriver) {
	for seed := *firstJoinSeed; seed < *firstJoinSeed+*joinSeeds; seed++ {
		want := d.trace(seed, pool, d.withoutRequest)
		assertSameTrace(t, want, d.trace(seed, joined, d.withoutRequest), fmt.Sprint("outside a request, seed ", seed))
		assertSameTrace(t, want, d.trace(seed, joined, d.inRequest), fmt.Sprint("in a request, seed ", seed))
	}
}

// trace returns the result of each step of a program, and then the tables.
func (d differential) trace(seed uint64, driver diffDriver, call diffCaller) []string {
	d.exec("DELETE FROM items", "INSERT INTO items SELECT * FROM fixed", "DELETE FROM notes")
	p := &diffProgram{Rand: rand.New(rand.NewPCG(seed, 0)), diffSchema: d.schema, lastID: diffInitialRows}
	p.db = driver(p)
	p.record("status", call(func(ctx context.Context) {
		p.ctx = ctx
		p.run()
	}))
	trace := p.trace // It omits the cleanups, because the end of a request has done their work.
	for _, cleanup := range slices.Backward(p.cleanups) {
		cleanup()
	}
	for _, table := range diffTables {
		trace = append(slices.Clip(trace), fmt.Sprintf("%s: %q", table, d.table("SELECT * FROM "+table+" ORDER BY id")))
	}
	return trace
}

func (d differential) withoutRequest(f func(context.Context)) int {
	f(d.t.Context())
	return http.StatusCreated
}

func (d differential) inRequest(f func(context.Context)) int {
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(d.t.Context(), http.MethodPost, "/", nil)
	r.Header.Set("Idempotency-Key", fmt.Sprint(rand.Uint64()))
	middlewareOn(d.inbox).Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f(r.Context())
		respondCreated(w, r)
	})).ServeHTTP(w, r)
	return w.Code
}

// assertSameTrace shows only the first difference, after which the programs may take other steps.
func assertSameTrace(t *testing.T, pool, joined []string, name string) {
	t.Helper()
	for i := range min(len(pool), len(joined)) { // Both end with the tables, so neither is a prefix.
		if pool[i] != joined[i] {
			before := strings.Join(pool[max(0, i-20):i], "\n")
			t.Errorf("%s, after:\n%s\npool: %s\nJoin: %s", name, before, pool[i], joined[i])
			return
		}
	}
}

// diffCase has a database, and a transaction on it that has credited account 0.
type diffCase struct {
	ctx context.Context
	db  *sql.DB
	tx  *sql.Tx
}

const diffCredit = "UPDATE accounts SET balance = 1 WHERE id = "

func (c diffCase) succeeds(on sqlStatements, statement string) bool {
	_, err := on.ExecContext(c.ctx, statement)
	return err == nil
}

// joinDifferences lists where a request, with its one connection and transaction, differs from the
// pool.
var joinDifferences = map[string]struct {
	dialects     []sqlinbox.Dialect
	run          func(diffCase) any
	pool, joined string // the result of run, and the status
}{
	"failed statement outside a transaction": {onlyPostgres, func(c diffCase) any {
		return c.tx.Commit() == nil && !c.succeeds(c.db, "SELECT 1/0") && c.succeeds(c.db, "SELECT 1")
	}, "true 201", "false 500"},
	"read while a failed transaction is open": {onlyPostgres, func(c diffCase) any {
		return !c.succeeds(c.tx, "SELECT 1/0") && c.succeeds(c.db, "SELECT 1")
	}, "true 201", "false 201"},
	"commit of a failed transaction": {onlyPostgres, func(c diffCase) any {
		c.succeeds(c.tx, "SELECT 1/0")
		err := c.tx.Commit() // In a request, it is the server's error for an aborted transaction.
		return fmt.Sprint(err != nil, errors.Is(err, pgx.ErrTxCommitRollback))
	}, "true true 201", "true false 201"},
	"read of an open transaction's changes": {allDialects, func(c diffCase) any {
		var balance int
		return fmt.Sprint(c.db.QueryRowContext(c.ctx, "SELECT balance FROM accounts WHERE id = 0").Scan(&balance), balance)
	}, "<nil> 0 201", "<nil> 1 201"},
	"write while a transaction is open that rolls back": {serverDialects, func(c diffCase) any {
		return c.succeeds(c.db, diffCredit+"1")
	}, "true 201", "true 500"},
	"unknown function while a transaction is open that rolls back": {allDialects, func(c diffCase) any {
		return c.succeeds(c.db, "SELECT sign(1)") // It counts as a write.
	}, "true 201", "true 500"},
	"lost connection": {onlyPostgres, func(c diffCase) any {
		return c.succeeds(c.tx, "SELECT pg_terminate_backend(pg_backend_pid())")
	}, "false 201", "false 503"},
	"statement in a transaction's row loop": {serverDialects, func(c diffCase) any {
		rows, err := c.tx.QueryContext(c.ctx, "SELECT id FROM accounts")
		if err != nil {
			return err
		}
		defer rows.Close()
		return rows.Next() && c.succeeds(c.tx, diffCredit+"1")
	}, "false 201", "true 201"},
	"error in unread rows": {[]sqlinbox.Dialect{sqlinbox.SQLite}, func(c diffCase) any {
		rows, err := c.db.QueryContext(c.ctx, "SELECT abs(-9223372036854775805 - id) FROM accounts")
		if err != nil {
			return err
		}
		return rows.Next() && c.tx.Commit() == nil && c.succeeds(c.db, "SELECT 1") && rows.Close() == nil
	}, "true 201", "false 201"},
}

func TestJoinDiffersFromThePoolAsListed(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		d, joined := differential{bank: b, inbox: b.open()}, b.closing(sqlidempotent.Join(b.db))
		for name, c := range joinDifferences {
			if slices.Contains(c.dialects, b.Dialect) {
				require.Equal(t, c.pool, d.outcome(b.db, d.withoutRequest, c.run), name)
				require.Equal(t, c.joined, d.outcome(joined, d.inRequest, c.run), name)
			}
		}
	})
}

func (d differential) outcome(db *sql.DB, call diffCaller, run func(diffCase) any) string {
	d.exec("UPDATE accounts SET balance = 0")
	var result any
	status := call(func(ctx context.Context) {
		tx, err := db.BeginTx(ctx, nil)
		if !assert.NoError(d.t, err) {
			return
		}
		defer tx.Rollback()
		c := diffCase{ctx, db, tx}
		assert.True(d.t, c.succeeds(tx, diffCredit+"0"))
		result = run(c)
	})
	return fmt.Sprintf("%v %d", result, status)
}
