package sqlinbox

import (
	"context"
	"database/sql"
	"embed"
	"strings"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// Dialect is a kind of database.
type Dialect string

// Dialects, with the oldest versions that have the features that the inbox uses.
const (
	Postgres Dialect = "postgres" // PostgreSQL 11
	MySQL    Dialect = "mysql"    // MySQL 8.0 or MariaDB 10.6
	SQLite   Dialect = "sqlite"   // SQLite 3.35
)

// SchemaVersion is the version of the tables that this package creates and requires.
const SchemaVersion = 1

//go:embed sql/*.sql
var files embed.FS

// tables holds the suffixes of the tables whose rows expire.
var tables = []string{"_messages", "_entities", "_failures"}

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
// tables exist, it takes no lock that would delay a consumer.
func CreateSchema(ctx context.Context, db *sql.DB, dialect Dialect, options ...Option) error {
	c, err := newConfig(dialect, options)
	if err != nil {
		return err
	}
	x := newInbox(c, db, "")
	defer x.warnIfSlow("creating the tables")()
	if x.db.HasTables(ctx, x.schema()) { // CREATE INDEX would wait for every running handler, and block new ones.
		return nil
	}
	x.db.WarnIfElsewhere(ctx, x.schema(), x.logger)
	return x.db.CreateTables(ctx, x.schema(), c.readFile(string(dialect)))
}

func (x *Inbox) schema() sqldb.Tables {
	return sqldb.Tables{Names: x.names(), Suffixes: tables, Version: SchemaVersion, Statements: x.statements}
}

func (c *config) readFile(name string) string {
	text, _ := files.ReadFile("sql/" + name + ".sql") // Every dialect has an embedded file.
	return c.names().Apply(string(text), defaultPrefix)
}

func (c *config) names() sqldb.Names {
	return sqldb.Names{Dialect: string(c.dialect), Prefix: c.prefix, Schema: c.schemaName}
}

// loadStatements returns the dialect's statements by name. See sql/statements.sql for the format.
func (c *config) loadStatements() map[string]string {
	text := c.readFile("statements") + c.readFile("worker") + c.readFile("batch") + c.readFile("citus") +
		c.readFile("transfer") + c.readFile("requests")
	return sqldb.ParseStatements(text, string(c.dialect))
}

// forTable returns a statement that applies to any of the tables.
func (x *Inbox) forTable(name, suffix string) string {
	keep := ""
	if suffix == "_messages" {
		keep = "AND state <> 'pending'"
	}
	return strings.NewReplacer("{table}", x.prefix+suffix, "{keep}", keep).Replace(x.statements[name])
}

func (x *Inbox) checkSchema(ctx context.Context) error {
	defer x.warnIfSlow("checking the tables")()
	if err := x.db.CheckTables(ctx, x.schema(), x.logger); err != nil {
		return err
	}
	x.warnIfLocalToCoordinator(ctx)
	if err := x.detectCitus(ctx); err != nil {
		return err
	}
	return x.checkKeysAreHere(ctx)
}
