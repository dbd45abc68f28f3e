package sqldb

import (
	"context"
	"database/sql"
)

// Tx gives a transaction of database/sql the methods of sqlinbox.Querier.
type Tx struct{ Tx *sql.Tx }

// Exec returns the number of affected rows.
func (t Tx) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	return RowsAffected(t.Tx.ExecContext(ctx, statement, args...))
}

// QueryRow scans the first row into columns.
func (t Tx) QueryRow(ctx context.Context, query string, args []any, columns ...any) error {
	return t.Tx.QueryRowContext(ctx, query, args...).Scan(columns...)
}

// RowsAffected converts the results of an ExecContext method.
func RowsAffected(result sql.Result, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

// UnsupportedError is the error of a handler that cannot use the inbox's driver. Every message would
// fail with it, so the inbox treats it as a configuration error.
type UnsupportedError string

func (e UnsupportedError) Error() string { return string(e) }
