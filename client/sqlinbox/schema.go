package sqlinbox

import (
	"cmp"
	"context"
	"database/sql"
	"embed"
	"fmt"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client/consume"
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
// Of the options, only [WithTablePrefix] has an effect.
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
	x := &Inbox{config: c, db: db, statements: c.loadStatements()}
	if x.hasTables(ctx) { // CREATE INDEX would wait for every running handler, and block new ones.
		return nil
	}
	problem := fmt.Sprintf("cannot create the tables with the %s dialect", dialect)
	for statement := range strings.SplitSeq(strings.TrimSpace(c.readFile(string(dialect))), ";\n") {
		err := x.setUp(ctx, problem, func(tx *sql.Tx) error {
			if dialect == Postgres { // Concurrent CREATE TABLE IF NOT EXISTS statements can fail.
				if _, err := tx.ExecContext(ctx, "SELECT pg_advisory_xact_lock(7742362191276172133)"); err != nil {
					return err
				}
			}
			_, err := tx.ExecContext(ctx, statement)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// hasTables reports whether the schema is complete. Its version is written last.
func (x *Inbox) hasTables(ctx context.Context) bool {
	var version int
	if x.check(ctx, "", x.statements["check_version"], &version) != nil || version != SchemaVersion {
		return false
	}
	return !slices.ContainsFunc(append([]string{"_schema"}, tables...), func(suffix string) bool {
		var found int
		return x.check(ctx, "", x.forTable("check_exists", suffix), &found) != nil || found == 0
	})
}

func (c *config) readFile(name string) string {
	text, _ := files.ReadFile("sql/" + name + ".sql") // Every dialect has an embedded file.
	return strings.NewReplacer(defaultPrefix, c.prefix, "\r\n", "\n").Replace(string(text))
}

// loadStatements returns the dialect's statements by name. See sql/statements.sql for the format.
func (c *config) loadStatements() map[string]string {
	statements, name := map[string]string{}, ""
	for line := range strings.Lines(c.readFile("statements") + c.readFile("worker")) {
		if header, ok := strings.CutPrefix(line, "-- name: "); ok {
			words := strings.Fields(header)
			if name = words[0]; len(words) > 1 && !slices.Contains(words[1:], string(c.dialect)) {
				name = ""
			}
		} else if name != "" && !strings.HasPrefix(line, "--") {
			statements[name] += line
		}
	}
	now := strings.TrimSpace(statements["now"])
	for name, text := range statements {
		text = strings.ReplaceAll(strings.TrimSpace(text), "{now}", now)
		for i := 1; c.dialect == Postgres && strings.Contains(text, "?"); i++ {
			text = strings.Replace(text, "?", fmt.Sprint("$", i), 1)
		}
		statements[name] = text
	}
	return statements
}

// forTable returns a statement that applies to any of the tables.
func (x *Inbox) forTable(name, suffix string) string {
	keep := ""
	if suffix == "_messages" {
		keep = "AND state <> 'pending'"
	}
	return strings.NewReplacer("{table}", x.prefix+suffix, "{keep}", keep).Replace(x.statements[name])
}

// setUp runs f, whose error is a configuration error unless the database is unavailable. Each step
// has its own transaction, because SQLite does not wait for the write lock after a read.
func (x *Inbox) setUp(ctx context.Context, problem string, f func(*sql.Tx) error) error {
	defer x.warnIfSlow("checking or creating the tables")()
	var cause error
	err := x.housekeep(ctx, func(s session) error {
		cause = f(s.tx)
		return cause
	})
	if cause == nil {
		return err
	}
	if x.isTransient(err) || ctx.Err() != nil {
		return x.databaseError(cause)
	}
	e := &consume.Error{Op: op, Code: consume.CodeInvalidOption, Outcome: consume.NotApplied,
		Message: cmp.Or(poolerAdvice(cause), problem), Cause: cause}
	if x.classify(cause) == codeNotAllowed {
		e.Code = codeNotAllowed
	}
	return e
}

func (x *Inbox) checkSchema(ctx context.Context) error {
	var server string
	problem := fmt.Sprintf("the database does not accept the %s dialect", x.dialect)
	if err := x.check(ctx, problem, x.statements["check_dialect"], &server); err != nil {
		return err
	}
	var version int
	problem = "cannot read table " + x.prefix + "_schema; create the tables with CreateSchema, and grant SELECT"
	if err := x.check(ctx, problem, x.statements["check_version"], &version); err != nil {
		return err
	}
	if version == 0 {
		return misconfigured("table %[1]s_schema is empty, as after restoring a dump without data; "+
			"call CreateSchema, or run INSERT INTO %[1]s_schema (version) VALUES (%[2]d)", x.prefix, SchemaVersion)
	}
	if version != SchemaVersion {
		return misconfigured("the tables have schema version %d, but this release needs %d", version, SchemaVersion)
	}
	for _, suffix := range tables {
		if err := x.checkTable(ctx, suffix); err != nil {
			return err
		}
	}
	return nil
}

func (x *Inbox) checkTable(ctx context.Context, suffix string) error {
	table := "table " + x.prefix + suffix
	for _, name := range []string{"check_insert", "check_update", "check_delete"} {
		err := x.setUp(ctx, table+" must exist and allow SELECT, INSERT, UPDATE and DELETE", func(tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, x.forTable(name, suffix))
			return err
		})
		if err != nil {
			return err
		}
	}
	for _, c := range []struct{ name, problem string }{
		{"check_unique", "must have the column id as its primary key"},
		{"check_engine", "must be transactional and durable: use InnoDB, a logged table or a journal on disk"},
	} {
		var found int
		if err := x.check(ctx, "cannot check "+table, x.forTable(c.name, suffix), &found); err != nil {
			return err
		}
		if found == 0 {
			return misconfigured("%s %s", table, c.problem)
		}
	}
	return nil
}

func (x *Inbox) check(ctx context.Context, problem, query string, value any) error {
	return x.setUp(ctx, problem, func(tx *sql.Tx) error { return tx.QueryRowContext(ctx, query).Scan(value) })
}
