package sqloutbox

import (
	"context"
	"database/sql"
	"embed"
	"time"

	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// Dialect is a kind of database.
type Dialect = sqlinbox.Dialect

// The dialects, which need the same versions as for the inbox.
const (
	Postgres = sqlinbox.Postgres
	MySQL    = sqlinbox.MySQL
	SQLite   = sqlinbox.SQLite
)

// SchemaVersion is the version of the outbox's tables. It is independent of the inbox's.
const SchemaVersion = 1

const defaultPrefix = "kvonce_outbox"

//go:embed sql/*.sql
var files embed.FS

// Schema returns the statements that create the tables, for a migration tool. They can be repeated.
// Of the options, only [WithTablePrefix] and [WithSchema] have an effect.
func Schema(dialect Dialect, options ...Option) (string, error) {
	c, err := newConfig(dialect, options)
	if err != nil {
		return "", err
	}
	return c.readFile(string(dialect)), nil
}

// CreateSchema runs the statements of [Schema]. Several processes may call it at the same time. If the
// tables exist, it only reads.
func CreateSchema(ctx context.Context, db *sql.DB, dialect Dialect, options ...Option) error {
	o, err := newOutbox(db, dialect, "", options)
	if err != nil {
		return err
	}
	defer o.warnIfSlow().Stop()
	if o.db.HasTables(ctx, o.schema()) {
		return nil // CREATE INDEX would wait for every transaction that adds an event, and block new ones.
	}
	o.db.WarnIfElsewhere(ctx, o.schema(), o.logger)
	return o.db.CreateTables(ctx, o.schema(), o.readFile(string(dialect)))
}

func (c *config) readFile(name string) string {
	text, _ := files.ReadFile("sql/" + name + ".sql") // Every dialect has an embedded file.
	return c.names().Apply(string(text), defaultPrefix)
}

func (c *config) names() sqldb.Names {
	return sqldb.Names{Dialect: string(c.dialect), Prefix: c.prefix, Schema: c.schemaName}
}

func (o *Outbox) schema() sqldb.Tables {
	return sqldb.Tables{Names: o.names(), Suffixes: []string{"_events", "_relays"}, Version: SchemaVersion,
		Statements: o.statements}
}

func (o *Outbox) warnIfSlow() *time.Timer {
	return time.AfterFunc(databaseTimeout, func() {
		o.logger.Warn("setting up the outbox is slow; it may be waiting for a connection, a lock or a standby")
	})
}

func (o *Outbox) checkSchema(ctx context.Context) error {
	defer o.warnIfSlow().Stop()
	return o.db.CheckTables(ctx, o.schema(), o.logger)
}
