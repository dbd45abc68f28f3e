package kvpgx

import (
	"bytes"
	"cmp"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

var errRowsClosed = errors.New("rows is closed")

// rows implements pgx.Rows for one result of a cursor.
//
// pgx adds methods to its interfaces in minor releases. This package's implementations therefore embed
// a nil interface, so that they still compile. Only a call of such a method then fails.
type rows struct {
	pgx.Rows
	header
	end
	cursor *cursor // nil once the result has been read
	only   bool    // whether the cursor ends with this result
	values [][]byte
}

func failedRows(err error) *rows { return &rows{end: end{err: err}} }

func nextRows(c *cursor, only bool) (*rows, error) {
	first, err := c.Next()
	if err != nil {
		return failedRows(err), err
	}
	return &rows{header: *first.header, cursor: c, only: only}, nil
}

func (r *rows) Next() bool {
	if r.cursor == nil {
		return false
	}
	next, err := r.cursor.Next()
	if r.values = next.values; err == nil && next.end == nil {
		return true
	}
	if err == nil {
		r.tag, err = next.end.tag, next.end.err
	}
	if r.only {
		err = cmp.Or(err, r.cursor.Close())
	}
	r.cursor, r.err = nil, cmp.Or(r.err, err)
	return false
}

func (r *rows) Close() {
	for r.Next() {
	}
}

// check closes the rows after an error, as pgx does.
func (r *rows) check(err error) error {
	if err != nil {
		r.err = cmp.Or(r.err, err)
		r.Close()
	}
	return err
}

func (r *rows) Scan(dest ...any) error {
	if len(dest) == 1 && r.cursor != nil {
		if scanner, ok := dest[0].(pgx.RowScanner); ok {
			return r.check(scanner.ScanRow(r))
		}
	}
	return r.check(pgx.ScanRow(r.types, r.fields, r.values, dest...))
}

func (r *rows) Values() ([]any, error) {
	if r.cursor == nil || len(r.values) != len(r.fields) {
		return nil, errRowsClosed
	}
	values := make([]any, len(r.fields))
	for i, field := range r.fields {
		var err error
		switch t, known := r.types.TypeForOID(field.DataTypeOID); {
		case r.values[i] == nil:
		case known:
			values[i], err = t.Codec.DecodeValue(r.types, field.DataTypeOID, field.Format, r.values[i])
		case field.Format == pgx.TextFormatCode:
			values[i] = string(r.values[i])
		default:
			values[i] = bytes.Clone(r.values[i])
		}
		if r.check(err) != nil {
			return nil, err
		}
	}
	return values, nil
}

func (r *rows) Err() error                                   { return r.err }
func (r *rows) CommandTag() pgconn.CommandTag                { return r.tag }
func (r *rows) FieldDescriptions() []pgconn.FieldDescription { return r.fields }
func (r *rows) RawValues() [][]byte                          { return r.values }
func (r *rows) TypeMap() *pgtype.Map                         { return r.types }

// Conn returns nil, as pgx.Rows allows, because other goroutines may be using the connection.
func (r *rows) Conn() *pgx.Conn { return nil }

// row implements pgx.Row.
type row struct {
	pgx.Row // nil, as in rows
	rows    pgx.Rows
}

// firstRow ignores the query's error, which the rows repeat.
func firstRow(rows pgx.Rows, _ error) pgx.Row { return row{rows: rows} }

func (r row) Scan(dest ...any) error {
	defer r.rows.Close()
	if !r.rows.Next() {
		return cmp.Or(r.rows.Err(), pgx.ErrNoRows)
	}
	for _, d := range dest {
		if _, ok := d.(*pgtype.DriverBytes); ok {
			return errors.New("cannot scan into *pgtype.DriverBytes from QueryRow")
		}
	}
	err := r.rows.Scan(dest...)
	r.rows.Close()
	return cmp.Or(err, r.rows.Err())
}
