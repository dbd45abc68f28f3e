// Package sqloutbox publishes an event if, and only if, a database transaction commits.
//
// [Outbox.Add] stores the event in the caller's transaction. [Outbox.Relay] then publishes it at least
// once, in order per order key, and the receiver's inbox or idempotency key removes the duplicates.
// The package needs no kvonce cluster and imports no driver.
package sqloutbox

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

const op = "sql outbox"

// Outbox is a named queue of events in a database. It is safe for concurrent use and does not need
// to be closed.
type Outbox struct {
	config
	db         sqldb.DB
	name       string
	statements map[string]string
}

// Open returns the outbox with the given name. Name it after the service and the destination, such
// as "orders-to-kafka", because a relay publishes every event that was added under its name.
//
// Open checks the dialect, the tables and the permissions, and fails with [consume.ErrInvalid] or
// [consume.ErrNotAllowed] if they are wrong, or with [consume.ErrUnavailable] if it cannot check
// them. It warns if the database does not sync each commit. It creates nothing; see [CreateSchema].
func Open(ctx context.Context, db *sql.DB, dialect Dialect, name string, options ...Option) (*Outbox, error) {
	if err := checkText("the outbox's name", name, maxNameBytes); err != nil {
		return nil, misconfigured("%v", err)
	}
	o, err := newOutbox(db, dialect, name, options)
	if err != nil {
		return nil, err
	}
	if err := o.checkSchema(ctx); err != nil {
		return nil, err
	}
	return o, nil
}

func newOutbox(db *sql.DB, dialect Dialect, name string, options []Option) (*Outbox, error) {
	c, err := newConfig(dialect, options)
	if err != nil {
		return nil, err
	}
	if db == nil {
		return nil, misconfigured("the database must not be nil")
	}
	c.logger = c.logger.With("outbox", name)
	return &Outbox{config: c, name: name, db: sqldb.New(db, string(dialect), op, c.logger),
		statements: sqldb.ParseStatements(c.readFile("statements")+c.readFile("relay"), string(dialect))}, nil
}

// Add stores an event in tx, to be published after tx commits. It rejects an invalid or oversized
// event with [consume.ErrInvalid]. Roll back after any error, or the other changes would commit
// without their event. Do not make concurrent calls in one transaction.
func (o *Outbox) Add(ctx context.Context, tx *sql.Tx, e Event) error {
	if tx == nil {
		return o.AddWith(ctx, nil, e)
	}
	return o.AddWith(ctx, sqldb.Tx{Tx: tx}, e)
}

// AddWith is like [Outbox.Add], for a transaction that is not a *sql.Tx.
func (o *Outbox) AddWith(ctx context.Context, tx sqlinbox.Querier, e Event) error {
	if tx == nil {
		return misconfigured("the transaction must not be nil")
	}
	e = e.withoutInvalidTraceHeaders()
	err := e.validate(o.maxEventBytes)
	if err == nil && o.check != nil {
		err = o.check(e)
	}
	if err != nil {
		return &consume.Error{Op: op, Code: "INVALID_ARGUMENT", Outcome: consume.NotApplied,
			Message: fmt.Sprintf("cannot add the event %.100q", e.Key), Cause: err}
	}
	if err := o.db.CheckOpen(ctx, tx); err != nil {
		return err
	}
	headers := []byte("{}")
	if len(e.Headers) > 0 {
		headers, _ = json.Marshal(e.Headers) // A map of strings can always be encoded.
	}
	if e.Body == nil { // A driver would send NULL.
		e.Body = []byte{}
	}
	orderKey := sql.NullString{String: e.OrderKey, Valid: e.OrderKey != ""}
	_, err = tx.Exec(ctx, o.statements["add"], o.name, e.Key, e.Topic, orderKey, string(headers), e.Body)
	return o.db.Wrap(err)
}

// Status describes the events that wait to be published.
type Status struct {
	Events    int64         // counted up to 1 million
	Failing   int64         // the events that wait for a retry
	OldestAge time.Duration // by the database's clock, or 0 without events
}

// Status reads the outbox's state from the database, so it also works if no relay is running.
func (o *Outbox) Status(ctx context.Context) (s Status, err error) {
	var ageMs int64
	err = o.queryRow(ctx, o.statements["status"], []any{o.name, o.name, o.name}, &s.Events, &s.Failing, &ageMs)
	s.OldestAge = time.Duration(max(ageMs, 0)) * time.Millisecond
	return s, err
}

// queryRow runs a query outside a transaction.
func (o *Outbox) queryRow(ctx context.Context, query string, args []any, columns ...any) error {
	conn, err := o.db.Conn(ctx)
	if err != nil {
		return o.db.Wrap(err)
	}
	defer conn.Close()
	return o.db.Wrap(conn.QueryRowContext(ctx, query, args...).Scan(columns...))
}
