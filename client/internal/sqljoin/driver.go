package sqljoin

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"log/slog"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// idleConns avoids allocations. An idle conn holds no real connection.
const idleConns = 256

// Open returns a database whose statements run in the transaction that their context carries for
// pool, and otherwise in pool.
func Open(pool *sql.DB) *sql.DB {
	c := &connector{pool: sqldb.PoolOf(pool)}
	c.joined = sql.OpenDB(c)
	c.joined.SetMaxIdleConns(idleConns)
	sqldb.SetPoolOf(c.joined, c.pool)
	return c.joined
}

type connector struct {
	pool *sql.DB
	// One of these is set.
	joined *sql.DB
	pinned *Scope // runs all statements
}

func (c *connector) Connect(context.Context) (driver.Conn, error) {
	c.moveLimit()
	return &conn{connector: c}, nil
}

func (c *connector) Driver() driver.Driver { return c.pool.Driver() }

// moveLimit corrects a limit that an ORM's usual setup puts on the joined database. Handlers that wait
// for a row lock would use it up, and so stop the handler that holds the lock.
func (c *connector) moveLimit() {
	if c.joined == nil {
		return
	}
	if limit := c.joined.Stats().MaxOpenConnections; limit > 0 {
		c.joined.SetMaxOpenConns(0)
		c.pool.SetMaxOpenConns(limit)
		slog.Warn("moved SetMaxOpenConns from the result of sqlidempotent.Join to its pool; call it on the pool, "+
			"as well as SetMaxIdleConns and the limits on time, which have no effect otherwise", "limit", limit)
	}
}

// conn implements driver.Conn. It has state only while database/sql has taken it from its pool, for
// one statement, a transaction or a *sql.Conn.
type conn struct {
	*connector
	scope    *Scope    // of the latest statement, so that a *sql.Conn stays in one session
	real     *sql.Conn // taken by the first statement outside a handler
	unjoined *Session  // of the statements outside a handler's transaction
	prepared map[*sql.Stmt]bool

	// One of these is set during the application's transaction.
	savepoint *Savepoint
	tx        *sql.Tx
	unbound   *driver.TxOptions // until the first statement, if Begin had no context
}

// session is a *sql.Conn or a *sql.Tx.
type session interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
}

// run calls f with the session in which a statement belongs.
func (c *conn) run(ctx context.Context, f func(context.Context, session) (Reader, error), text ...string) error {
	if c.unbound != nil {
		if err := c.begin(ctx, context.Background(), *c.unbound); err != nil {
			return err
		}
		c.unbound = nil
	}
	inHandler := func(ctx context.Context, t *Tx) (Reader, error) { return f(ctx, t.tx) }
	switch {
	case c.pinned != nil:
		return c.pinned.Run(ctx, inHandler, text...)
	case c.savepoint != nil:
		return c.savepoint.Run(ctx, inHandler, text...)
	case c.tx != nil:
		if err := c.checkNoHandler(ctx, text); err != nil {
			return err
		}
		if err := c.unjoined.CheckEscape(ctx, c.scanRow, text...); err != nil {
			return err
		}
		_, err := f(ctx, c.tx)
		return err
	}
	if joined, err := c.within(ctx, text, func(s *Scope) error { return s.Run(ctx, inHandler, text...) }); joined {
		return err
	}
	// This precedes the wait for a connection, because the handler may hold the only one.
	if err := c.unjoined.CheckEscape(ctx, c.scanRow, text...); err != nil {
		return err
	}
	return c.onPool(ctx, func() error {
		_, err := f(ctx, c.real)
		return err
	})
}

// scanRow implements [sqldb.RowQuery] for the session of the pool.
func (c *conn) scanRow(ctx context.Context, query string, columns ...any) error {
	if c.tx != nil {
		return c.tx.QueryRowContext(ctx, query).Scan(columns...)
	}
	return c.onPool(ctx, func() error { return c.real.QueryRowContext(ctx, query).Scan(columns...) })
}

// within is like [Within]. If it returns false, c.unjoined is set.
func (c *conn) within(ctx context.Context, text []string, f func(*Scope) error) (joined bool, err error) {
	if c.real != nil {
		err := c.checkNoHandler(ctx, text)
		return err != nil, err
	}
	if s := find(ctx, c.pool); s != nil {
		c.scope = s
	}
	if joined, err = c.scope.within(ctx, f); !joined {
		c.unjoined = NewSession(ctx, c.pool)
	}
	return joined, err
}

// checkNoHandler is for a transaction or *sql.Conn that has a session of the pool. A handler's statement
// would commit on its own there, and would lack that session's state in the handler's transaction.
func (c *conn) checkNoHandler(ctx context.Context, text []string) error {
	s := find(ctx, c.pool)
	switch {
	case s == nil:
		return nil
	case s.hasLeft():
		return s.awaitCommit(ctx)
	}
	return s.rejectStatements(writeInForeignSession, text)
}

// onPool calls f with c.real set. The pool itself would end its retries with a new connection, which
// a *sql.Conn cannot request, so this goes through the idle ones, which a restart may all have broken.
func (c *conn) onPool(ctx context.Context, f func() error) (err error) {
	if c.real != nil {
		return f()
	}
	for retries := 0; ; retries++ {
		if c.real, err = c.pool.Conn(ctx); err != nil {
			return err
		}
		if err = f(); !errors.Is(err, driver.ErrBadConn) || retries == idleConns || c.pool.Stats().Idle == 0 {
			return err
		}
		unjoined := c.unjoined
		c.release()
		c.unjoined = unjoined
	}
}

// release returns the real connection to its pool.
func (c *conn) release() {
	for statement := range c.prepared {
		_ = statement.Close() // The pool detects a broken connection.
	}
	if c.real != nil {
		_ = c.real.Close()
	}
	*c = conn{connector: c.connector}
}

// IsValid is how database/sql reports that c returns to its pool.
func (c *conn) IsValid() bool {
	c.release()
	return true
}

func (c *conn) Close() error {
	c.release()
	return nil
}

// ResetSession also lets database/sql keep c after it has rolled back a cancelled transaction.
func (c *conn) ResetSession(context.Context) error {
	c.moveLimit()
	return nil
}

// CheckNamedValue leaves all conversions to the real driver.
func (c *conn) CheckNamedValue(*driver.NamedValue) error { return nil }

func (c *conn) Ping(ctx context.Context) error {
	return c.run(ctx, func(ctx context.Context, in session) (_ Reader, err error) {
		if real, ok := in.(*sql.Conn); ok {
			return nil, real.PingContext(ctx)
		}
		_, err = in.ExecContext(ctx, "SELECT 1")
		return nil, err
	})
}

func (c *conn) Begin() (driver.Tx, error) {
	return c.BeginTx(context.Background(), driver.TxOptions{})
}

// BeginTx lets the first statement's context decide for DB.Begin, which has none.
func (c *conn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	switch {
	case c.pinned != nil:
		return c, nil
	case ctx == context.Background(), ctx == context.TODO():
		c.unbound = &options
		return c, nil
	}
	return c, c.begin(ctx, ctx, options)
}

func (c *conn) begin(ctx, lifetime context.Context, options driver.TxOptions) error {
	level := sql.IsolationLevel(options.Isolation)
	if joined, err := c.within(ctx, nil, func(s *Scope) (err error) {
		c.savepoint, err = s.Begin(ctx, lifetime, level)
		return err
	}); joined {
		return err
	}
	beginOnPool := func() (err error) {
		c.tx, err = c.real.BeginTx(lifetime, &sql.TxOptions{Isolation: level, ReadOnly: options.ReadOnly})
		return err
	}
	return c.unjoined.LimitWait(ctx, func(ctx context.Context) error { return c.onPool(ctx, beginOnPool) })
}

func (c *conn) Commit() error {
	defer c.endTx()
	switch {
	case c.savepoint != nil:
		return c.savepoint.Commit(context.Background())
	case c.tx != nil:
		return c.tx.Commit()
	}
	return nil
}

func (c *conn) Rollback() error {
	defer c.endTx()
	switch {
	case c.savepoint != nil:
		c.savepoint.Rollback()
	case c.tx != nil:
		return c.tx.Rollback()
	}
	return nil
}

func (c *conn) endTx() { c.savepoint, c.tx, c.unbound = nil, nil, nil }
