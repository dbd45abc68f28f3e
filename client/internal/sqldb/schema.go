package sqldb

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client/consume"
)

// ValidPrefix matches table prefixes. It leaves room for the longest index name within PostgreSQL's
// 63 bytes.
var ValidPrefix = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,39}$`)

// ParseStatements returns a dialect's statements by name. See sqlinbox/sql/statements.sql for the
// format.
func ParseStatements(file, dialect string) map[string]string {
	statements, name := map[string]string{}, ""
	for line := range strings.Lines(file) {
		if header, ok := strings.CutPrefix(line, "-- name: "); ok {
			words := strings.Fields(header)
			if name = words[0]; len(words) > 1 && !slices.Contains(words[1:], dialect) {
				name = ""
			}
		} else if name != "" && !strings.HasPrefix(line, "--") {
			statements[name] += line
		}
	}
	now := strings.TrimSpace(statements["now"])
	for name, text := range statements {
		text = strings.ReplaceAll(strings.TrimSpace(text), "{now}", now)
		for i := 1; dialect == Postgres && strings.Contains(text, "?"); i++ {
			text = strings.Replace(text, "?", fmt.Sprint("$", i), 1)
		}
		statements[name] = text
	}
	return statements
}

// CreateTables runs the statements of a schema. Several processes may call it at the same time.
func (d DB) CreateTables(ctx context.Context, t Tables, schema string) error {
	if local, err := d.AskCitus(ctx, t, "local_to_worker"); errors.Is(err, consume.ErrUnavailable) {
		return err
	} else if local {
		return &consume.Error{Op: d.Op, Code: consume.CodeInvalidOption, Outcome: consume.NotApplied, Message: createdOnWorker}
	}
	problem := fmt.Sprintf("cannot create the tables with the %s dialect and the driver %T", d.Dialect, d.Pool.Driver())
	for statement := range strings.SplitSeq(strings.TrimSpace(schema), ";\n") {
		err := d.setUp(ctx, problem, func(tx *sql.Tx) error {
			if d.Dialect == Postgres { // Concurrent CREATE TABLE IF NOT EXISTS statements can fail.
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

// checkVersion runs the statements check_dialect and check_version.
func (d DB) checkVersion(ctx context.Context, statements map[string]string, prefix string, want int) error {
	problem := fmt.Sprintf("the database does not accept the %s dialect through the driver %T", d.Dialect, d.Pool.Driver())
	if err := d.check(ctx, problem, statements["check_dialect"], new(string)); err != nil {
		return err
	}
	var version int
	problem = "cannot read table " + prefix + "_schema; create the tables with CreateSchema, and grant SELECT, " +
		"or name their schema with WithSchema"
	if err := d.check(ctx, problem, statements["check_version"], &version); err != nil || version == want {
		return err
	}
	problem = fmt.Sprintf("the tables have schema version %d, but this release needs %d", version, want)
	if version == 0 {
		problem = fmt.Sprintf("table %[1]s_schema is empty, as after restoring a dump without data; "+
			"call CreateSchema, or run INSERT INTO %[1]s_schema (version) VALUES (%[2]d)", prefix, want)
	}
	return &consume.Error{Op: d.Op, Code: consume.CodeInvalidOption, Outcome: consume.NotApplied, Message: problem}
}

// check runs a statement, and scans its row if there are columns. A failure is reported as problem.
func (d DB) check(ctx context.Context, problem, statement string, columns ...any) error {
	return d.setUp(ctx, problem, func(tx *sql.Tx) error {
		if len(columns) > 0 {
			return tx.QueryRowContext(ctx, statement).Scan(columns...)
		}
		_, err := tx.ExecContext(ctx, statement)
		return err
	})
}

// setUp runs f, whose error is a configuration error unless the database is unavailable. Each step
// has its own transaction, because SQLite does not wait for the write lock after a read.
func (d DB) setUp(ctx context.Context, problem string, f func(*sql.Tx) error) error {
	var cause error
	err := d.Transact(ctx, Housekeeping, func(_ *sql.Conn, tx *sql.Tx) error {
		cause = f(tx)
		return cause
	})
	if cause == nil {
		return err
	}
	if d.IsTransient(err) || ctx.Err() != nil {
		return d.Wrap(cause)
	}
	e := &consume.Error{Op: d.Op, Code: consume.CodeInvalidOption, Outcome: consume.NotApplied,
		Message: cmp.Or(poolerAdvice(cause), problem), Cause: cause}
	if d.classify(cause) == CodeNotAllowed {
		e.Code = CodeNotAllowed
	}
	return e
}
