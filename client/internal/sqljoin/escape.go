package sqljoin

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// The reasons to reject a handler's statement.
const (
	writeInOnce = "a handler of Once cannot write through a joined pool, because the write would commit without " +
		"the key and could repeat; use the handler's transaction, call Process instead of both BeginTx and Once, " +
		"or use the pool itself for a write that is meant to be separate"
	writeInSecondPool = "a handler cannot write through a joined pool that has the inbox's database but another " +
		"*sql.DB, because the write would commit without the key and could repeat; call sql.Open or " +
		"stdlib.OpenDBFromPool once, and pass that *sql.DB to both sqlinbox.Open and Join, or use the pool itself " +
		"for a write that is meant to be separate"
	writeInForeignSession = "the statement has a handler's context, but its transaction or Conn was started without " +
		"it; pass that context to BeginTx and to every statement, or use the pool itself"
	statementInAdapt = "a handler of kvpgx.Adapt must use its pgx.Tx; for a joined pool, omit Adapt"
	sessionLock      = "a handler cannot take a session lock, because it would release the lock before the commit, " +
		"or not at all after an error; lock rows with SELECT ... FOR UPDATE, use pg_advisory_xact_lock on " +
		"PostgreSQL, or take the lock on a connection of the pool itself if it guards something outside the database"
)

// Session is a joined pool's use of the pool itself, for a statement, a transaction or a connection.
// What runs there commits independently of any handler.
type Session struct {
	// Usage describes the pool that has the connections, if that is not the *sql.DB itself.
	Usage func() PoolUsage

	pool    *sql.DB
	begunIn *Call // for statements whose own context has no handler
}

// NewSession returns a session that begins with ctx.
func NewSession(ctx context.Context, pool *sql.DB) *Session {
	return &Session{pool: pool, begunIn: callOf(ctx)}
}

// CheckEscape precedes statements in the session, and rejects a running handler's write to its inbox's
// database. It calls query only if it must find out which database the session has.
func (s *Session) CheckEscape(ctx context.Context, query sqldb.RowQuery, text ...string) error {
	innermost := callOf(ctx)
	if innermost == nil {
		innermost = s.begunIn
	}
	var rejection error
	for c := innermost; c != nil; c = c.enclosing {
		if c.admit(s) || !isRejectable(c.db.Dialect, text) {
			continue
		}
		reason, err := s.reasonToReject(ctx, c.db, query, text)
		if err != nil {
			return err
		}
		if reason != "" {
			rejection = cmp.Or(rejection, c.reject(reason))
		}
	}
	return rejection
}

// isRejectable reports whether a handler's statements write, or take a session lock.
func isRejectable(dialect string, text []string) bool {
	return evidentlyWrites(dialect, text) || takesSessionLock(dialect, text)
}

// reasonToReject returns "" for a write to another database than db.
func (s *Session) reasonToReject(ctx context.Context, db sqldb.DB, query sqldb.RowQuery, text []string) (string, error) {
	reason := writeInOnce
	if find(ctx, s.pool) != nil { // The statement would have joined, but its transaction had not.
		reason = writeInForeignSession
	}
	if s.pool != db.Pool {
		var shared bool
		err := s.LimitWait(ctx, func(ctx context.Context) (err error) {
			shared, err = db.SharesDatabase(ctx, s.pool, query)
			return err
		})
		if err != nil {
			return "", fmt.Errorf("checking whether a joined pool has the database of the handler's inbox: %w", err)
		}
		if !shared {
			return "", nil
		}
		reason = writeInSecondPool
	}
	if takesSessionLock(db.Dialect, text) {
		return sessionLock, nil
	}
	return reason, nil
}

// rejectStatements returns the error for statements that cannot run in s. A write also fails the attempt.
func (s *Scope) rejectStatements(reason string, text []string) error {
	if isRejectable(s.db.Dialect, text) {
		return s.call.reject(reason)
	}
	return Failure(nil, "%s", reason)
}
