package sqlinbox

import (
	"context"
	"database/sql"

	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// session runs the inbox's named statements in one transaction.
type session struct {
	*Inbox
	ctx     context.Context
	querier Querier
	// The other fields are set only in a transaction that the inbox has begun.
	tx       *sql.Tx
	shared   *sqljoin.Tx        // nil unless a handler runs in tx
	prepared preparedStatements // may lack any statement
	citus    bool               // Inbox.distributed, which must not change within a transaction
}

type preparedStatements map[string]*sql.Stmt

// prepare is for the statements of healthy traffic, and saves a round trip for each on MySQL. That is
// optional, so an error is ignored. PostgreSQL drivers have a cache for this, which users of a
// connection pooler must be able to turn off.
func (x *Inbox) prepare(ctx context.Context, names ...string) preparedStatements {
	defer x.warnIfSlow("preparing statements")()
	prepared := preparedStatements{}
	for _, name := range names {
		if text := x.statements[name]; text != "" && x.dialect != Postgres {
			if statement, err := x.db.Pool.PrepareContext(ctx, text); err == nil {
				prepared[name] = statement
			}
		}
	}
	return prepared
}

func (x *Inbox) lastingStatements() preparedStatements {
	if prepared := x.lasting.Load(); prepared != nil {
		return *prepared
	}
	return nil
}

func (p preparedStatements) close() {
	for _, statement := range p {
		statement.Close()
	}
}

// exec returns the number of affected rows. That depends on the MySQL connection's flags, unless
// the statement changes every row that it matches.
func (s session) exec(name string, args ...any) (rows int64, err error) {
	if prepared := s.prepared[name]; prepared != nil {
		rows, err = sqldb.RowsAffected(s.tx.StmtContext(s.ctx, prepared).ExecContext(s.ctx, args...))
	} else {
		rows, err = s.querier.Exec(s.ctx, s.statements[name], args...)
	}
	return rows, s.db.Wrap(err)
}

func (s session) query(name string, args []any, columns ...any) error {
	if prepared := s.prepared[name]; prepared != nil {
		return s.db.Wrap(s.tx.StmtContext(s.ctx, prepared).QueryRowContext(s.ctx, args...).Scan(columns...))
	}
	return s.db.Wrap(s.querier.QueryRow(s.ctx, s.statements[name], args, columns...))
}

// upsert writes and locks the row whose ID is the first argument, and reads it back.
func (s session) upsert(name string, args []any, columns ...any) error {
	if s.dialect != MySQL {
		return s.query(name, args, columns...)
	}
	if _, err := s.exec(name, args...); err != nil {
		return err
	}
	return s.query(name+"_read", args[:1], columns...)
}

// housekeep runs f in a transaction that contains only the inbox's own statements.
func (x *Inbox) housekeep(ctx context.Context, f func(session) error) error {
	return x.transact(ctx, sqldb.Housekeeping, f)
}

// transact commits if f returns nil or has found a finished message, and rolls back otherwise.
func (x *Inbox) transact(ctx context.Context, options sqldb.TxOptions, f func(session) error) error {
	options.CommitsAfter = foundFinished
	s, committed := session{Inbox: x, ctx: ctx}, false
	defer func() {
		if s.shared != nil {
			s.shared.End(committed)
		}
	}()
	err := x.db.Transact(ctx, options, func(conn *sql.Conn, tx *sql.Tx) error {
		s.querier, s.tx, s.citus = sqldb.Tx{Tx: tx}, tx, x.distributed.Load()
		if options.HasHandler {
			s.shared = sqljoin.New(x.db, conn, tx, options.Isolation)
		}
		return f(s)
	})
	committed = err == nil
	return err
}

// callJoinable calls a handler whose context leads a joined pool to the transaction.
func (s session) callJoinable(ctx context.Context, h func(context.Context) ([]byte, error)) (result []byte, _ error) {
	undone, err := s.shared.Call(ctx, s.ctx, func(ctx context.Context) (err error) {
		result, err = s.callHandler(ctx, h)
		return err
	})
	if undone {
		s.logger.Warn("rolled back a transaction that was still open when the handler returned", "consumer", s.consumer)
	}
	return result, err
}
