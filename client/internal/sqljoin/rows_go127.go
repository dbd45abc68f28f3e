//go:build go1.27

package sqljoin

import (
	"cmp"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
)

// Since Go 1.27, a driver can scan into types of its own choice, as pgx does for arrays.
var _ driver.RowsColumnScanner = (*rows)(nil)

func (r *rows) NextRow() error { return r.advance() }

// ScanColumn asks the real driver only for a destination that database/sql does not support.
func (r *rows) ScanColumn(ctx driver.ScanContext, index int, dest any) error {
	if index >= len(r.current.values) { // Another result set follows, so database/sql has not closed the rows.
		return sql.ErrNoRows
	}
	err := sql.ConvertAssign(ctx, dest, r.current.values[index])
	if _, isScanner := dest.(sql.Scanner); err == nil || isScanner {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	source, streaming := r.source.(*rowSource)
	if !streaming || r.hasBuffered {
		return fmt.Errorf("%w (the row was buffered for another statement, so only the conversions of "+
			"database/sql apply)", err)
	}
	for i := range source.targets {
		source.targets[i] = new(any)
	}
	source.targets[index] = dest
	err = source.Scan(source.targets...)
	return cmp.Or(errors.Unwrap(err), err) // database/sql names the column again.
}
