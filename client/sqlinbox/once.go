package sqlinbox

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/hex"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// Once runs h inside the caller's transaction, unless the message was already applied. A duplicate
// is not an error: the receipt has Duplicate set and the stored result. Nothing is recorded until
// the caller commits tx, so acknowledge the message only after that. Commit even if h did not run
// because of the message's record: only a commit waits until a synchronous standby has that record.
//
// The key and the changes of h share a savepoint. An error or a panic rolls back both, and leaves
// the rest of tx intact. Once never retries: after a deadlock, a serialization failure or an error
// whose outcome is [consume.Unknown], roll back tx and start again.
//
// If h does not run because of the message's record, the error matches [consume.ErrConflict],
// [consume.ErrStale], [consume.ErrDead] or [consume.ErrUncertain]. It never matches them because of an
// error of h. Call [Inbox.Cleanup] regularly, unless a process calls [Inbox.Run] for the same
// consumer. No other goroutine may write in tx during the call, because a rollback would undo that too.
//
// A joined pool cannot find tx, so the attempt fails if h writes through one outside the transaction of
// a request or message. Use [Inbox.Process] for such a handler.
func (x *Inbox) Once(ctx context.Context, tx *sql.Tx, m consume.Message, h Handler) (consume.Receipt, error) {
	if tx == nil || h == nil {
		return consume.Receipt{}, failure(codeInvalidArgument, "the transaction and the handler must not be nil")
	}
	return x.OnceWith(ctx, sqldb.Tx{Tx: tx}, m, func(ctx context.Context) ([]byte, error) { return h(ctx, tx, m) })
}

// Querier is an open transaction of a driver that does not use database/sql. Package kvpgx
// implements it for pgx. After the transaction has ended, its methods return [sql.ErrTxDone].
type Querier interface {
	// Exec returns the number of affected rows.
	Exec(ctx context.Context, statement string, args ...any) (int64, error)
	// QueryRow scans the first row into columns.
	QueryRow(ctx context.Context, query string, args []any, columns ...any) error
}

// OnceWith is like [Inbox.Once], for a transaction that is not a *sql.Tx. h must use that transaction.
func (x *Inbox) OnceWith(
	ctx context.Context, tx Querier, m consume.Message, h func(context.Context) ([]byte, error),
) (consume.Receipt, error) {
	if tx == nil || h == nil {
		return consume.Receipt{}, failure(codeInvalidArgument, "the transaction and the handler must not be nil")
	}
	if err := m.Validate(); err != nil {
		return consume.Receipt{}, err
	}
	defer x.warnIfSlow("Once", label.LogArgs(m.Key, m.CorrelationID)...)()
	start, r := time.Now(), x.newRecord(&m)
	// Calls can nest, and MySQL would replace a savepoint of the same name.
	name := "kvonce_" + hex.EncodeToString(r.token[:8])
	if shared, ok := tx.(sqldb.Shared); ok {
		guarded, end := shared.Guard(ctx, name)
		defer end()
		ctx = guarded
	}
	ctx, keepCallbacks := sqljoin.NestCallbacks(ctx)
	ctx, call := sqljoin.Watch(ctx, x.db)
	handle := func() ([]byte, error) { return x.callHandler(ctx, h) }
	s := session{Inbox: x, ctx: ctx, querier: tx}
	err := s.inSavepoint(name, func() error {
		return s.process(r, func() ([]byte, error) { return call.Run(handle) })
	})
	if err == nil {
		keepCallbacks()
	}
	if err != nil && !foundFinished(err) && r.database.Valid {
		s.restoreDatabase(r.database.String)
	}
	duplicate, err := r.conclude(err)
	x.report(&m, duplicate, err, start)
	if err != nil {
		return consume.Receipt{}, err
	}
	return consume.Receipt{Duplicate: duplicate, Result: r.result}, nil
}

// restoreDatabase undoes a handler's USE, which fails its attempt but survives the rollback. The retry
// would otherwise record its key in the other database.
func (s session) restoreDatabase(name string) {
	ctx, cancel := grace.Extend(s.ctx)
	defer cancel()
	var current sql.NullString
	if s.querier.QueryRow(ctx, "SELECT DATABASE()", nil, &current) == nil && current.String != name {
		_, _ = s.querier.Exec(ctx, "USE `"+strings.ReplaceAll(name, "`", "``")+"`") // The attempt has failed anyway.
	}
}

// inSavepoint undoes the changes of f unless it returns nil.
func (s session) inSavepoint(name string, f func() error) (err error) {
	if err := s.db.OpenSavepoint(s.ctx, s.querier, name); err != nil {
		return err
	}
	released := false
	defer func() {
		if released {
			return
		}
		// The caller may still commit after ctx is done.
		ctx, cancel := grace.Extend(s.ctx)
		defer cancel()
		_, undoErr := s.querier.Exec(ctx, sqldb.RollbackTo(name))
		if undoErr == nil {
			_, undoErr = s.querier.Exec(ctx, "RELEASE SAVEPOINT "+name)
		}
		if undoErr != nil && err == errDuplicate {
			err = s.db.Wrap(undoErr)
		} else if undoErr != nil {
			outermost(err).Outcome = consume.Unknown
		}
	}()
	// On PostgreSQL, even a claim that is rolled back makes the caller's commit wait for replication.
	if err = f(); err != nil && (s.dialect != MySQL || !foundFinished(err)) {
		return err
	}
	_, releaseErr := s.querier.Exec(s.ctx, "RELEASE SAVEPOINT "+name)
	released = releaseErr == nil
	return cmp.Or(s.db.Wrap(releaseErr), err)
}
