package integration

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/kvonce/kvonce/client/sqlinbox"
)

// diffSQL implements diffTx for database/sql.
type diffSQL struct {
	*diffProgram
	db *sql.DB
	on interface {
		ExecContext(context.Context, string, ...any) (sql.Result, error)
		QueryContext(context.Context, string, ...any) (*sql.Rows, error)
		QueryRowContext(context.Context, string, ...any) *sql.Row
		PrepareContext(context.Context, string) (*sql.Stmt, error)
	}
	tx        *sql.Tx
	cancelTx  func() // nil if the transaction has no context
	savepoint string
}

func diffOnSQL(db *sql.DB) diffDriver {
	return func(p *diffProgram) diffSession { return diffSQL{diffProgram: p, db: db, on: db} }
}

// prepare returns nil if the statement is to be sent as text.
func (s diffSQL) prepare(st diffStatement) (prepared *sql.Stmt) {
	if s.aborted && !st.fails { // The result would depend on the connection's statement cache.
		return nil
	}
	var err error
	switch s.IntN(5) {
	case 0:
		prepared, err = s.on.PrepareContext(s.ctx, st.text)
	case 1: // as at startup
		if prepared, err = s.db.Prepare(st.text); err == nil && s.tx != nil {
			s.closeLater(prepared)
			prepared = s.tx.StmtContext(s.ctx, prepared)
		}
	default:
		return nil
	}
	if s.record("prepare", err); err == nil {
		s.closeLater(prepared)
	}
	return prepared
}

func (s diffSQL) closeLater(prepared *sql.Stmt) {
	s.cleanups = append(s.cleanups, func() { _ = prepared.Close() })
}

func (s diffSQL) exec(st diffStatement) {
	var result sql.Result
	var err error
	if prepared := s.prepare(st); prepared != nil {
		result, err = prepared.ExecContext(s.ctx, st.args...)
	} else if s.cancelTx != nil && s.oneIn(2) {
		result, err = s.tx.Exec(st.text, st.args...)
	} else {
		result, err = s.on.ExecContext(s.ctx, st.text, st.args...)
	}
	if s.record("exec "+st.text, err); err != nil || strings.HasPrefix(st.text, "SELECT") {
		return
	}
	affected, err := result.RowsAffected()
	s.record("rows affected", affected, err)
	if strings.HasPrefix(st.text, "INSERT") { // Otherwise SQLite reports the connection's previous ID.
		id, err := result.LastInsertId()
		s.record("last ID", id, err)
	}
}

func (s diffSQL) queryRow(st diffStatement) {
	var row *sql.Row
	if prepared := s.prepare(st); prepared != nil {
		row = prepared.QueryRowContext(s.ctx, st.args...)
	} else {
		row = s.on.QueryRowContext(s.ctx, st.text, st.args...)
	}
	_ = s.scan("query row "+st.text, row.Scan, s.width(st), new(any), new(sql.NullString), new([]byte))
}

func (s diffSQL) query(st diffStatement) diffRows {
	var rows *sql.Rows
	var err error
	if prepared := s.prepare(st); prepared != nil {
		rows, err = prepared.QueryContext(s.ctx, st.args...)
	} else {
		rows, err = s.on.QueryContext(s.ctx, st.text, st.args...)
	}
	if s.record("query "+st.text, err); err != nil {
		return nil
	}
	columns, err := rows.ColumnTypes()
	s.record("columns", err)
	for _, c := range columns {
		s.record(fmt.Sprint(c.Name(), " ", c.DatabaseTypeName(), " ", c.ScanType()),
			fmt.Sprint(c.Length()), fmt.Sprint(c.Nullable()), fmt.Sprint(c.DecimalSize()))
	}
	return diffSQLRows{s.diffProgram, rows, len(columns)}
}

// special uses named arguments, which MySQL's driver rejects.
func (s diffSQL) special(diffPlace) {
	id, text := s.someID(), diffPick(s.diffProgram, any("named"), nil)
	args := []any{sql.Named("id", id), sql.Named("s", text)}
	if s.dialect == sqlinbox.Postgres {
		args = []any{pgx.NamedArgs{"id": id, "s": text}}
	}
	_, err := s.on.ExecContext(s.ctx, "UPDATE items SET s = @s WHERE id = @id", args...)
	s.record("named arguments", err)
}

func (s diffSQL) begin() diffTx {
	var err error
	switch {
	case s.tx != nil:
		s.savepoint += "s"
		_, err = s.tx.ExecContext(s.ctx, "SAVEPOINT "+s.savepoint)
	case s.oneIn(3):
		s.tx, err = s.db.Begin()
	default:
		ctx, cancel := context.WithCancel(s.ctx)
		s.cancelTx, s.cleanups = cancel, append(s.cleanups, cancel)
		s.tx, err = s.db.BeginTx(ctx, diffPick(s.diffProgram, nil, &sql.TxOptions{}))
	}
	if s.record("begin "+s.savepoint, err); err != nil {
		return nil
	}
	s.on = s.tx
	return s
}

func (s diffSQL) commit() error   { return s.end(s.tx.Commit, "RELEASE SAVEPOINT ") }
func (s diffSQL) rollback() error { return s.end(s.tx.Rollback, "ROLLBACK TO SAVEPOINT ") }

func (s diffSQL) end(whole func() error, partial string) error {
	if s.savepoint != "" {
		_, err := s.tx.ExecContext(s.ctx, partial+s.savepoint)
		return err
	}
	err := whole()
	if errors.Is(err, pgx.ErrTxCommitRollback) { // see "commit of a failed transaction" in joinDifferences
		return &pgconn.PgError{Code: "25P02"}
	}
	return err
}

// cancel races with the rollback that database/sql starts, so either of two errors is correct.
func (s diffSQL) cancel() {
	if s.cancelTx == nil {
		s.record("rollback", s.rollback())
		return
	}
	s.cancelTx()
	err := s.tx.Commit()
	s.record("commit after cancel", errors.Is(err, context.Canceled) || errors.Is(err, sql.ErrTxDone))
	_ = s.tx.Rollback() // It settles the race for later steps.
}

type diffSQLRows struct {
	*diffProgram
	rows  *sql.Rows
	width int
}

func (r diffSQLRows) next() bool {
	if !r.rows.Next() {
		r.record("end", r.rows.Err())
		return false
	}
	_ = r.scan("row", r.rows.Scan, r.width, new(any), new(sql.NullString), new(sql.RawBytes), new([]byte))
	return true
}

func (r diffSQLRows) close() {
	err := r.rows.Close()
	if r.dialect == sqlinbox.SQLite && strings.Contains(fmt.Sprint(err), "integer overflow") {
		err = nil // see "error in unread rows" in joinDifferences
	}
	r.record("close", err, r.rows.Next())
}

// width returns the number of a query's columns.
func (p *diffProgram) width(st diffStatement) int {
	list, _, _ := strings.Cut(st.text, " FROM")
	if list == "SELECT *" {
		return 1 + len(p.columns)
	}
	return 1 + strings.Count(list, ",")
}

// scan records the values and the error. Its destinations have the given types, and sometimes one
// that few columns fit. All accept NULL, for which pgx would otherwise choose a random conversion.
func (p *diffProgram) scan(step string, scan func(...any) error, width int, kinds ...any) error {
	targets := make([]any, width)
	for i := range targets {
		targets[i] = reflect.New(reflect.TypeOf(diffPick(p, kinds...)).Elem()).Interface()
	}
	if p.oneIn(8) {
		targets[p.IntN(width)] = diffPick[any](p, new(sql.NullInt16), new(sql.NullBool), new(sql.NullTime))
	}
	err := scan(targets...)
	results := []any{err}
	for _, target := range targets {
		results = append(results, reflect.ValueOf(target).Elem().Interface())
	}
	p.record(step, results...)
	return err
}
