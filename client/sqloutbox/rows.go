package sqloutbox

import (
	"context"
	"crypto/rand"
	"database/sql"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// querier is a transaction, or SQLite's pool.
type querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// read takes a page from each scan, and returns the batches to send. No crash or synchronous
// failover can lose their transactions any more.
func (r *relay) read(ctx context.Context, scans []*scan) (batches []*batch, err error) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	if r.dialect == SQLite { // It has no replication, and a transaction might take the write lock.
		batches, err = r.readBatches(ctx, r.db.Pool, scans)
		return batches, r.db.Wrap(err)
	}
	err = r.db.Transact(ctx, sqldb.Housekeeping, func(_ *sql.Conn, tx *sql.Tx) (err error) {
		if configure := r.statements["configure"]; configure != "" {
			_, err = tx.ExecContext(ctx, configure)
		}
		if err == nil {
			batches, err = r.readBatches(ctx, tx, scans)
		}
		if err == nil && len(batches) > 0 {
			err = r.writeBarrier(ctx, tx)
		}
		return r.db.Wrap(err)
	})
	return batches, err
}

func (r *relay) readBatches(ctx context.Context, q querier, scans []*scan) (batches []*batch, _ error) {
	for _, sc := range scans {
		rows, err := r.readPage(ctx, q, sc)
		if err != nil {
			return nil, err
		}
		batches = append(batches, toBatches(sc, rows)...)
	}
	return r.load(ctx, q, r.sender.choose(batches))
}

func (r *relay) readPage(ctx context.Context, q querier, sc *scan) (page []*row, _ error) {
	statement, args, start := r.statements[sc.kind], sc.arguments(r.name), time.Now()
	if sc.kind == oldest {
		statement, args = r.withIDs(statement, args, append(r.sender.busyRows(), &row{})) // An empty list is invalid.
	}
	err := query(ctx, q, statement, args, func(rows *sql.Rows) error {
		e := new(row)
		page = append(page, e)
		return rows.Scan(&e.id, &e.createdAt, &e.failures, &e.retryAt, &e.topic, &e.orderKey, &e.blocked)
	})
	if err != nil {
		return nil, err
	}
	if page = sc.advance(page); sc.midPass {
		err = r.prepareNextPage(ctx, q, sc, page)
	}
	sc.addReadTime(time.Since(start), len(page) > 0)
	return page, err
}

func (r *relay) prepareNextPage(ctx context.Context, q querier, sc *scan, page []*row) error {
	if sc.upperBound == unbounded { // Most passes have one page, and need no limit.
		var lastID, nowMs int64
		if err := q.QueryRowContext(ctx, r.statements["top"]).Scan(&lastID, &nowMs); err != nil {
			return err
		}
		sc.setUpperBound(lastID, nowMs)
	}
	if sc.kind != keys || !hasOnlyBlockedKeys(page) {
		return nil
	}
	var next sql.NullString
	err := q.QueryRowContext(ctx, r.statements["skip"], r.name, sc.fromKey).Scan(&next)
	if next.Valid {
		sc.fromKey = next.String
	}
	return err
}

// hasOnlyBlockedKeys is false for a single key, because the next page skips its backlog anyway.
func hasOnlyBlockedKeys(page []*row) bool {
	return page[0].orderKey != page[len(page)-1].orderKey &&
		!slices.ContainsFunc(page, func(r *row) bool { return !r.blocked.Valid })
}

// load completes the rows, and leaves out those that another relay or an operator has deleted.
func (o *Outbox) load(ctx context.Context, q querier, batches []*batch) ([]*batch, error) {
	var chosen []*row
	byID := map[int64]*row{}
	for _, b := range batches {
		for _, r := range b.rows {
			chosen, byID[r.id] = append(chosen, r), r
		}
	}
	if len(chosen) == 0 {
		return nil, nil
	}
	var id, ageMs int64
	var key string
	var headers, body []byte
	statement, args := o.withIDs(o.statements["load"], nil, chosen)
	err := query(ctx, q, statement, args, func(rows *sql.Rows) error {
		if err := rows.Scan(&id, &ageMs, &key, &headers, &body); err != nil {
			return err
		}
		r, age := byID[id], time.Duration(max(ageMs, 0))*time.Millisecond
		r.loaded, r.addedAt, r.key, r.headers, r.body = true, time.Now().Add(-age), key, headers, body
		return nil
	})
	return slices.DeleteFunc(batches, func(b *batch) bool {
		b.rows = slices.DeleteFunc(b.rows, func(r *row) bool { return !r.loaded })
		return len(b.rows) == 0
	}), err
}

// writeBarrier makes the commit of tx wait until a synchronous standby has all that tx has read. The
// row is a new one, so a relay that freezes here holds no lock that another relay needs.
func (o *Outbox) writeBarrier(ctx context.Context, tx *sql.Tx) error {
	name := rand.Text()
	_, err := tx.ExecContext(ctx, o.statements["register"], name)
	if err == nil {
		_, err = tx.ExecContext(ctx, o.statements["unregister"], name)
	}
	return err
}

func query(ctx context.Context, q querier, statement string, args []any, readRow func(*sql.Rows) error) error {
	rows, err := q.QueryContext(ctx, statement, args...)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		if err := readRow(rows); err != nil {
			return err
		}
	}
	return rows.Err()
}

// withIDs is like withRows for a query. On PostgreSQL it binds the list, because pgx prepares and
// caches every distinct query.
func (o *Outbox) withIDs(statement string, args []any, rows []*row) (string, []any) {
	if o.dialect != Postgres {
		return withRows(statement, rows), args
	}
	args = append(args, "{"+withRows("{ids}", rows)+"}")
	array := "(CAST($" + strconv.Itoa(len(args)) + " AS bigint[]))"
	return strings.NewReplacer("NOT IN ({ids})", "<> ALL "+array, "IN ({ids})", "= ANY "+array).Replace(statement), args
}

// withRows fills in a statement's lists {ids} and {times}.
func withRows(statement string, rows []*row) string {
	var ids, times []string
	for _, r := range rows {
		ids, times = append(ids, strconv.FormatInt(r.id, 10)), append(times, strconv.FormatInt(r.createdAt, 10))
	}
	return strings.NewReplacer("{ids}", strings.Join(ids, ","), "{times}", strings.Join(slices.Compact(times), ",")).
		Replace(statement)
}
