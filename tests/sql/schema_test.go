package integration

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func (b *bank) requireOpenFails(dialect sqlinbox.Dialect, text string, options ...sqlinbox.Option) {
	b.t.Helper()
	_, err := sqlinbox.Open(b.t.Context(), b.db, dialect, consumer, options...)
	require.ErrorIs(b.t, err, client.ErrInvalid)
	require.ErrorContains(b.t, err, text)
}

func TestOpenRejectsWrongDialect(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		for _, dialect := range allDialects {
			if dialect != b.Dialect {
				b.requireOpenFails(dialect, "does not accept the "+string(dialect)+" dialect")
			}
		}
		b.open()
	})
}

func TestTablesAreCreatedOnlyOnRequest(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		prefix := sqlinbox.WithTablePrefix(strings.Repeat("x", 40))
		b.requireOpenFails(b.Dialect, "CreateSchema", prefix)
		var creators sync.WaitGroup
		for range 4 {
			creators.Go(func() { assert.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect, prefix)) })
		}
		creators.Wait()
		b.consume(b.open(prefix), newQueue(payment(0)), credit)
		require.Zero(t, b.rows("messages"))
	})
}

// A dump of only the schema has the table for the version, but not its row.
func TestMissingVersionHasARemedy(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		const remedy = "INSERT INTO kvonce_inbox_schema (version) VALUES (1)"
		for _, repair := range []func(){
			func() { b.exec(remedy) },
			func() { require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect)) },
		} {
			b.exec("DELETE FROM kvonce_inbox_schema")
			b.requireOpenFails(b.Dialect, remedy)
			repair()
			b.open()
		}
	})
}

func TestOpenWaitsForOtherWriters(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.SQLite}, func(t *testing.T, b *bank) {
		q := newQueue(payments(300)...)
		b.start(b.open(), q, credit)
		for !q.drained() {
			require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect))
			b.open()
		}
		b.requireBalances(payments(300)...)
	})
}

func TestOpenRejectsUnsafeTables(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		changes := [][3]string{ // old and new text of the schema, and the error
			{"VALUES (1)", "VALUES (2)", "schema version 2"},
			{" PRIMARY KEY,", ",", "primary key"},
		}
		switch b.Dialect {
		case sqlinbox.Postgres:
			changes = append(changes, [3]string{"CREATE TABLE", "CREATE UNLOGGED TABLE", "transactional"})
		case sqlinbox.MySQL:
			changes = append(changes, [3]string{"InnoDB", "MyISAM", "transactional"})
		}
		for i, change := range changes {
			prefix := sqlinbox.WithTablePrefix(fmt.Sprint("changed", i))
			schema, err := sqlinbox.Schema(b.Dialect, prefix)
			require.NoError(t, err)
			b.exec(strings.Split(strings.TrimSpace(strings.ReplaceAll(schema, change[0], change[1])), ";\n")...)
			b.requireOpenFails(b.Dialect, change[2], prefix)
		}
		if b.Dialect == sqlinbox.SQLite {
			b.db.SetMaxOpenConns(1)
			for _, mode := range []string{"OFF", "MEMORY"} {
				b.exec("PRAGMA journal_mode = " + mode)
				b.requireOpenFails(b.Dialect, "transactional")
			}
			inMemory := b.connect(address{Dialect: b.Dialect, Path: ":memory:"})
			inMemory.SetMaxOpenConns(1)
			require.NoError(t, sqlinbox.CreateSchema(t.Context(), inMemory, b.Dialect))
			b.openOn(inMemory)
		}
	})
}

// requireRunStops checks that a worker returns an error and leaves its message in the queue.
func (b *bank) requireRunStops(inbox *sqlinbox.Inbox, want error) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), patience)
	defer cancel()
	q := newQueue(payment(0))
	require.ErrorIs(b.t, inbox.Run(ctx, q, credit), want)
	require.Equal(b.t, []int{0, 1, 0}, []int{q.acked, q.released, len(q.dead)})
	b.requireBalances()
}

func TestMissingTableStopsTheWorker(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		b.exec("DROP TABLE kvonce_inbox_messages")
		b.requireRunStops(inbox, client.ErrInvalid)
		b.requireOpenFails(b.Dialect, "kvonce_inbox_messages must exist")

		require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect))
		b.consume(b.open(), newQueue(payment(0)), credit)
		b.requireBalances(payment(0))
	})
}

func TestMissingPermissionStopsTheWorker(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		a := b.address
		a.Restricted = true
		if b.Dialect == sqlinbox.SQLite { // Its only permission is that to write.
			_, err := sqlinbox.Open(t.Context(), b.connect(a), b.Dialect, consumer)
			require.ErrorIs(t, err, client.ErrNotAllowed)
			return
		}
		user := b.Name + choose(b.Dialect == sqlinbox.MySQL, "@localhost", "")
		b.exec("CREATE USER "+user, "GRANT SELECT ON kvonce_inbox_schema TO "+user)
		if b.Dialect == sqlinbox.Postgres {
			b.exec("GRANT USAGE ON SCHEMA " + b.Name + " TO " + user)
		}
		for _, table := range []string{"accounts", "kvonce_inbox_messages", "kvonce_inbox_entities", "kvonce_inbox_failures"} {
			b.exec("GRANT SELECT, INSERT, UPDATE, DELETE ON " + table + " TO " + user)
		}
		db := b.connect(a)
		inbox := b.openOn(db)
		for _, permission := range []string{"SELECT", "INSERT", "UPDATE", "DELETE"} {
			b.exec("REVOKE " + permission + " ON kvonce_inbox_messages FROM " + user)
			_, err := sqlinbox.Open(t.Context(), db, b.Dialect, consumer)
			require.ErrorIs(t, err, client.ErrNotAllowed, permission)
			if permission != "DELETE" { // Only cleanup needs it.
				b.requireRunStops(inbox, client.ErrNotAllowed)
			}
			b.exec("GRANT " + permission + " ON kvonce_inbox_messages TO " + user)
		}
		b.consume(inbox, newQueue(payment(0)), credit)
		b.requireBalances(payment(0))
	})
}

func TestOpenReportsAnUnreachableDatabase(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		a := b.address
		a.Path = t.TempDir()
		_, err := sqlinbox.Open(t.Context(), b.connect(a), b.Dialect, consumer)
		require.ErrorIs(t, err, client.ErrUnavailable)
	})
}

func TestCreateSchemaDoesNotWaitForARunningHandler(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		_, err := b.open().Once(t.Context(), b.begin(), payment(0), credit)
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), patience/4)
		defer cancel()
		require.NoError(t, sqlinbox.CreateSchema(ctx, b.db, b.Dialect))
	})
}

// Tenants that shared the tables would take each other's messages for duplicates.
func TestCreateSchemaIgnoresTablesLaterInTheSearchPath(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres}, func(t *testing.T, b *bank) {
		db, tenant := b.connect(b.address), b.Name+"_tenant"
		db.SetMaxOpenConns(1)
		_, err := db.Exec("CREATE SCHEMA " + tenant + "; SET search_path = " + tenant + ", " + b.Name)
		require.NoError(t, err)
		require.NoError(t, sqlinbox.CreateSchema(t.Context(), db, b.Dialect))
		require.Zero(t, b.number("SELECT COUNT(*) FROM "+tenant+".kvonce_inbox_messages"))
	})
}
