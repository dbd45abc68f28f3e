package sqlinbox

import (
	"context"
	"database/sql"
	"iter"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

const (
	// maxBulkWaits makes an import or export wait for the database for about a minute.
	maxBulkWaits     = 24
	progressInterval = 5 * time.Second
)

func (x *Inbox) housekeepWithRetries(ctx context.Context, call string, f func(session) error) error {
	return x.transactWithRetries(ctx, call, sqldb.Housekeeping, f)
}

// transactWithRetries repeats f while the database is unavailable, even if a commit may have succeeded.
func (x *Inbox) transactWithRetries(ctx context.Context, call string, options sqldb.TxOptions, f func(session) error) error {
	defer x.warnIfSlow(call)()
	for waits := 0; ; waits++ {
		err := x.transact(ctx, options, f)
		if codeOf(err) != consume.CodeUnavailable || waits == maxBulkWaits || ctx.Err() != nil {
			return err
		}
		if waits >= quietWaits {
			x.logger.Warn("the database is unavailable; retrying", "consumer", x.consumer, "call", call, "err", err)
		}
		select {
		case <-time.After(waitBackoff.Delay(waits)):
		case <-ctx.Done():
		}
	}
}

// orLogProgress returns f, or a function that logs the progress if f is nil.
func (x *Inbox) orLogProgress(f func(inboxfile.Progress)) func(inboxfile.Progress) {
	if f != nil {
		return f
	}
	last := time.Now()
	return func(p inboxfile.Progress) {
		if time.Since(last) >= progressInterval {
			last = time.Now()
			x.logger.Info("transferring the inbox", "consumer", x.consumer, string(p.Phase), p.Done)
		}
	}
}

// expand returns statements that together cover the rows, with their arguments. Their sizes are powers
// of two, because some drivers keep every distinct statement prepared on the server.
func (x *Inbox) expand(name string, rows [][]any) iter.Seq2[string, []any] {
	return func(yield func(string, []any) bool) {
		for len(rows) > 0 {
			n := 1 << (bits.Len(uint(len(rows))) - 1)
			statement := strings.Replace(x.statements[name], "{rows}", x.placeholders(n, len(rows[0])), 1)
			if !yield(statement, slices.Concat(rows[:n]...)) {
				return
			}
			rows = rows[n:]
		}
	}
}

func (x *Inbox) placeholders(rows, columns int) string {
	tuples, marks := make([]string, rows), slices.Repeat([]string{"?"}, columns)
	for row := range tuples {
		for i := 0; i < columns && x.dialect == Postgres; i++ {
			marks[i] = "$" + strconv.Itoa(row*columns+i+1)
		}
		tuples[row] = "(" + strings.Join(marks, ",") + ")"
	}
	return strings.Join(tuples, ",")
}

func (s session) insertRows(name string, rows [][]any) error {
	for statement, args := range s.expand(name, rows) {
		if _, err := s.querier.Exec(s.ctx, statement, args...); err != nil {
			return s.db.Wrap(err)
		}
	}
	return nil
}

// findRows calls scan for each row that has one of the IDs.
func (s session) findRows(name string, ids [][]any, scan func(*sql.Rows) error) error {
	for statement, args := range s.expand(name, ids) {
		if err := s.eachRow(statement, args, scan); err != nil {
			return err
		}
	}
	return nil
}

func (s session) eachRow(statement string, args []any, scan func(*sql.Rows) error) error {
	rows, err := s.tx.QueryContext(s.ctx, statement, args...)
	if err != nil {
		return s.db.Wrap(err)
	}
	defer rows.Close()
	for rows.Next() {
		if err := scan(rows); err != nil {
			return s.db.Wrap(err)
		}
	}
	return s.db.Wrap(rows.Err())
}
