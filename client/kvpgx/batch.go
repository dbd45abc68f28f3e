package kvpgx

import (
	"cmp"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// batchResults implements pgx.BatchResults for a cursor.
type batchResults struct {
	pgx.BatchResults // nil, as in rows

	cursor *cursor
	unread []*pgx.QueuedQuery
	latest *rows
	err    error
}

// finishLatest returns the batch's first error.
func (b *batchResults) finishLatest() error {
	if b.latest != nil {
		b.latest.Close()
		b.err = cmp.Or(b.err, b.latest.Err())
	}
	return b.err
}

func (b *batchResults) Query() (pgx.Rows, error) {
	if b.finishLatest() != nil {
		return failedRows(b.err), b.err
	}
	if len(b.unread) == 0 {
		err := errors.New("no more results in batch")
		return failedRows(err), err
	}
	b.unread = b.unread[1:]
	b.latest, b.err = nextRows(b.cursor, false)
	return b.latest, b.err
}

func (b *batchResults) QueryRow() pgx.Row { return firstRow(b.Query()) }

func (b *batchResults) Exec() (pgconn.CommandTag, error) {
	rows, _ := b.Query()
	rows.Close()
	return rows.CommandTag(), rows.Err()
}

func (b *batchResults) Close() error {
	for b.finishLatest() == nil && len(b.unread) > 0 {
		if callback := b.unread[0].Fn; callback == nil {
			_, _ = b.Exec() // finishLatest reports the error.
		} else if err := callback(b); err != nil {
			b.err = err
		}
	}
	b.err = cmp.Or(b.err, b.cursor.Close())
	return b.err
}

func (b *batchResults) Tx() pgx.Tx { return nil }
