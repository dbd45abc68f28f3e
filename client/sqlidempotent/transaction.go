package sqlidempotent

import (
	"context"
	"database/sql"

	"github.com/kvonce/kvonce/client/internal/gincontext"
	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// Transaction is a request's transaction, which only the middleware ends. GORM's ConnPool, sqlc's
// DBTX and the outbox's AddWith accept it.
//
// A handler must not run COMMIT, ROLLBACK or DDL statements, or continue after an error of the
// database. If it commits and then fails, retries get 409 until an operator resolves the request.
// After the commit or rollback, all methods fail. Goroutines take turns as in [Join], except when they
// execute a prepared statement, so they must not do that in parallel.
type Transaction interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
	StmtContext(ctx context.Context, stmt *sql.Stmt) *sql.Stmt
	sqlinbox.Querier
}

type runKey struct{}

func runOf(ctx context.Context) *run {
	r, _ := gincontext.Value(ctx, runKey{}).(*run)
	return r
}

// Tx returns the transaction of the request with this context. It returns nil for a safe method such
// as GET, for a skipped request, and outside the middleware. In Gin, ctx can be c, but not c.Copy().
func Tx(ctx context.Context) Transaction {
	r := runOf(ctx)
	if r == nil {
		return nil
	}
	r.usedTx.Store(true)
	return r.view
}

// Key returns the idempotency key to send to downstream systems, or to give to an outbox event. It is
// the same in every attempt, also if the caller corrects a request that was rolled back. A write
// without a key gets a random one. It is empty if the request has bypassed the middleware.
func Key(ctx context.Context) string { return httponce.DownstreamKey(ctx) }

// CommitRejection makes a 4xx response final, as for a declined payment: the transaction commits, and
// retries get the same response. A 5xx status or a panic still rolls back. The call has no effect if
// [Tx] would return nil.
func CommitRejection(ctx context.Context) {
	if r := runOf(ctx); r != nil {
		r.commitsRejection.Store(true)
	}
}
