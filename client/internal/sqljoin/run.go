package sqljoin

import (
	"context"
	"database/sql"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// cancelDelay lets a statement finish after its context is cancelled, as when another member of an
// errgroup fails. Drivers close the connection of an interrupted statement, which fails the request.
const cancelDelay = time.Second

var errReserved = Failure(nil, statementInAdapt)

// Action runs a statement on the transaction's connection. A query returns its rows.
type Action func(ctx context.Context, t *Tx) (Reader, error)

// Runner is a [Scope] or a [Savepoint].
type Runner interface {
	// Run calls f when no other statement is running. text has the statements that f sends, and is
	// empty if they change nothing. Run returns sql.ErrTxDone after the handler has returned.
	Run(ctx context.Context, f Action, text ...string) error
}

// Run implements [Runner].
func (s *Scope) Run(ctx context.Context, f Action, text ...string) error {
	return s.run(ctx, nil, f, text)
}

func (s *Scope) run(ctx context.Context, in *Savepoint, f Action, text []string) error {
	switch err := s.takeIsolatedTurn(ctx, in, text); {
	case err == errReserved:
		return s.rejectStatements(statementInAdapt, text)
	case err != nil:
		return err
	}
	defer s.endTurn()
	if slices.ContainsFunc(text, endsTransaction) {
		s.abort()
		return Failure(sql.ErrTxDone, "a handler must not run ROLLBACK; to roll back, let the handler fail")
	}
	if takesSessionLock(s.db.Dialect, text) {
		return s.call.reject(sessionLock)
	}
	if err := in.create(); err != nil {
		return err
	}
	ctx, release := s.limit(ctx)
	reader, err := f(ctx, s.Tx)
	if err == nil || in != nil { // A text with several statements may have been applied in part.
		s.noteStatement(in, text)
		s.noteInGuards(ctx, text)
	}
	if err != nil || reader == nil {
		release()
		return err
	}
	s.reader = reader
	reader.attach(&s.buffered, release)
	return nil
}

// takeTurn leaves the connection ready for a statement.
func (s *Scope) takeTurn(ctx context.Context) error {
	select {
	case s.turn <- struct{}{}:
	case <-s.left:
		return sql.ErrTxDone
	case <-ctx.Done():
		return ctx.Err()
	}
	err := s.prepare(ctx)
	if err != nil {
		s.endTurn()
	}
	return err
}

func (t *Tx) endTurn() { <-t.turn }

func (s *Scope) prepare(ctx context.Context) error {
	switch {
	case s.hasLeft():
		return sql.ErrTxDone
	case ctx.Err() != nil:
		return ctx.Err()
	case s.handling.Err() != nil:
		return s.handling.Err()
	case s.reserved.Load():
		return errReserved
	}
	if err := s.bufferRows(); err != nil && s.db.Dialect != sqldb.SQLite { // SQLite can leave them open.
		return err
	}
	// An interrupted write ends SQLite's transaction, and later statements would commit on their own.
	if s.db.Dialect == sqldb.SQLite && s.db.CheckOpen(context.Background(), sqldb.Tx{Tx: s.tx}) != nil {
		s.abort()
	}
	s.undo((*Savepoint).isAbandoned)
	return nil
}

// bufferRows frees the connection from the latest query.
func (t *Tx) bufferRows() error {
	if t.reader == nil {
		return nil
	}
	return t.reader.buffer()
}

// ifIdle calls f only if that needs no waiting.
func (s *Scope) ifIdle(f func()) {
	select {
	case s.turn <- struct{}{}:
		defer s.endTurn()
		if !s.hasLeft() && !s.reserved.Load() && (s.reader == nil || s.reader.isDrained()) {
			f()
		}
	default:
	}
}

// limit returns the context for a statement, which must not delay the rollback at the handler's deadline.
func (s *Scope) limit(ctx context.Context) (_ context.Context, release func()) {
	if ctx.Done() == s.handling.Done() {
		return ctx, func() {}
	}
	limited, cancel := context.WithoutCancel(ctx), context.CancelFunc(nil)
	last, isLimited := s.handling.Deadline()
	// A second timer for the handler's deadline could end the statement before the handler's context.
	if deadline, ok := ctx.Deadline(); ok && (!isLimited || deadline.Before(last)) {
		limited, cancel = context.WithDeadline(limited, deadline)
	} else {
		limited, cancel = context.WithCancel(limited)
	}
	stopOwn := context.AfterFunc(ctx, func() { time.AfterFunc(cancelDelay, cancel) })
	stopHandler := context.AfterFunc(s.handling, cancel)
	return limited, func() {
		stopOwn()
		stopHandler()
		cancel()
	}
}
