package integration

import (
	"database/sql"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// tenant returns a bank whose connections use a new, empty schema on the same server. The schemas'
// names sort in the order of creation.
func (b *bank) tenant() *bank {
	d := *b.database
	d.Name, _ = b.createSchema(fmt.Sprintf("_%06d", databases.Add(1)))
	d.db = d.connect(d.address)
	return &bank{database: &d, decisions: map[string]int{}}
}

// createSchema creates a schema whose name needs quotes, and returns both forms of the name.
func (b *bank) createSchema(suffix string) (name, quoted string) {
	quote := choose(b.Dialect == sqlinbox.MySQL, "`", `"`)
	name = b.Name + suffix
	quoted = quote + strings.ReplaceAll(name, quote, quote+quote) + quote
	b.exec("CREATE SCHEMA " + quoted)
	return name, quoted
}

// withoutSchema returns a pool whose connections have no current schema.
func (b *bank) withoutSchema() *sql.DB {
	a := b.address
	a.Name = choose(b.Dialect == sqlinbox.MySQL, "", "missing")
	return b.connect(a)
}

func TestOutboxWithSchemaServesAllTenants(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		// Both names resemble text that the statements contain.
		name, quoted := b.createSchema("-Kvonce-kvonce_outbox_events")
		prefix, schema := sqloutbox.WithTablePrefix("table"), sqloutbox.WithSchema(name)
		tenant := b.tenant()
		own := tenant.openOutbox(prefix)
		_, err := sqloutbox.Open(t.Context(), tenant.db, b.Dialect, "events", prefix, schema)
		require.ErrorIs(t, err, client.ErrInvalid)
		require.ErrorContains(t, err, quoted+".table_schema")

		tenant.add(tenant.openOutbox(prefix, schema), "a/1", "a/2")
		tenant.awaitStatus(own, 0, 0)
		require.EqualValues(t, 2, b.number("SELECT COUNT(*) FROM "+quoted+".table_events"))
		_, err = sqloutbox.Open(t.Context(), b.db, b.Dialect, "events", prefix)
		require.ErrorContains(t, err, "WithSchema")
		require.Equal(t, []string{"a/1", "a/2"}, b.drain(b.openOutboxOn(b.withoutSchema(), "events", prefix, schema)))
	})
}

func TestMissingTablesAreFoundInAnotherSchema(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		var log lockedbuffer.Buffer
		logger, app := slog.New(slog.NewTextHandler(&log, nil)), b.tenant()
		inbox := []sqlinbox.Option{sqlinbox.WithTablePrefix(b.Name + "_in"), sqlinbox.WithLogger(logger)}
		outbox := []sqloutbox.Option{sqloutbox.WithTablePrefix(b.Name + "_out"), sqloutbox.WithLogger(logger)}
		create := func(db *sql.DB) {
			require.NoError(t, sqlinbox.CreateSchema(t.Context(), db, b.Dialect, inbox...))
			require.NoError(t, sqloutbox.CreateSchema(t.Context(), db, b.Dialect, outbox...))
		}
		requireOpenFails := func(text string) {
			b.requireOpenFails(b.Dialect, text, inbox...)
			_, err := sqloutbox.Open(t.Context(), b.db, b.Dialect, "events", outbox...)
			require.ErrorContains(t, err, text)
		}
		requireOpenFails("create the tables")
		create(app.db)
		require.Empty(t, log.String())
		requireOpenFails("exist in schema " + app.Name + "; name their schema with WithSchema")
		create(b.db)
		create(b.db)
		require.Equal(t, 2, strings.Count(log.String(), "exist in schema "+app.Name), log.String())
	})
}

func TestInboxWithSchemaDoesNotForgetKeys(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		name, quoted := b.createSchema("-Shared")
		prefix, schema := sqlinbox.WithTablePrefix(b.Name), sqlinbox.WithSchema(name)
		messages := b.Name + "_messages"
		require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect, prefix))
		require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect, prefix, schema))
		b.open(prefix, schema)
		b.consume(b.open(prefix), newQueue(payment(0)), credit)
		b.requireOpenFails(b.Dialect, "remove WithSchema", prefix, schema)
		_, err := sqlinbox.Open(t.Context(), b.db, b.Dialect, "another consumer", prefix, schema)
		require.NoError(t, err)

		_, odd := b.createSchema("'\"`?%s")
		b.exec("CREATE TABLE "+odd+"."+messages+" AS SELECT * FROM "+messages, "DROP TABLE "+messages)
		b.requireOpenFails(b.Dialect, "has keys in schema "+odd, prefix, schema)

		b.exec("INSERT INTO " + quoted + "." + messages + " SELECT * FROM " + odd + "." + messages)
		b.consume(b.open(prefix, schema), newQueue(payments(2)...), credit)
		b.requireBalances(payments(2)...)
		for _, s := range []string{quoted, odd} {
			b.exec("UPDATE " + s + "." + messages + " SET expires_at = 0")
		}
		deleted, err := b.openOn(b.withoutSchema(), prefix, schema).Cleanup(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 2, deleted)

		b.open(prefix, schema)
		b.exec("UPDATE " + odd + "." + messages + " SET state = 'pending'") // Such a key never expires.
		b.requireOpenFails(b.Dialect, "has keys in schema "+odd, prefix, schema)
	})
}

func TestInboxInTheOnlySchemaDoesNotSearchForKeys(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres}, func(t *testing.T, b *bank) {
		prefix := sqlinbox.WithTablePrefix(b.Name)
		require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect, prefix))
		b.exec("ALTER TABLE " + b.Name + "_messages ALTER consumer TYPE text") // A search would fail.
		b.open(prefix, sqlinbox.WithSchema(b.Name))
	})
}

func TestInboxWithSchemaSkipsTablesWithoutPermission(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		prefix, tenant := sqlinbox.WithTablePrefix(b.Name), b.tenant()
		for _, db := range []*sql.DB{b.db, tenant.db} {
			require.NoError(t, sqlinbox.CreateSchema(t.Context(), db, b.Dialect, prefix))
		}
		tenant.createAccounts(accounts)
		tenant.consume(tenant.open(prefix), newQueue(payment(0)), credit)
		user := b.Name + choose(b.Dialect == sqlinbox.MySQL, "@localhost", "")
		b.exec("CREATE USER "+user, "GRANT INSERT ON "+tenant.Name+"."+b.Name+"_messages TO "+user)
		if b.Dialect == sqlinbox.Postgres {
			b.exec("GRANT USAGE ON SCHEMA "+b.Name+" TO "+user, "GRANT ALL ON ALL TABLES IN SCHEMA "+b.Name+" TO "+user)
		} else {
			b.exec("GRANT ALL ON " + b.Name + ".* TO " + user)
		}
		a := b.address
		a.Restricted = true
		b.openOn(b.connect(a), prefix, sqlinbox.WithSchema(b.Name))
	})
}

func TestInvalidSchemaIsRejected(t *testing.T) {
	for name, dialect := range map[string]sqlinbox.Dialect{
		"main": sqlinbox.SQLite, `a"b`: sqlinbox.Postgres, "a`b": sqlinbox.MySQL, strings.Repeat("x", 64): sqlinbox.MySQL,
	} {
		_, err := sqlinbox.Schema(dialect, sqlinbox.WithSchema(name))
		require.ErrorIs(t, err, client.ErrInvalid, name)
		_, err = sqloutbox.Schema(dialect, sqloutbox.WithSchema(name))
		require.ErrorIs(t, err, client.ErrInvalid, name)
	}
}
