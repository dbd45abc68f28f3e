package sqljoin

import (
	"context"
	"database/sql"
	"errors"
	"sync/atomic"

	"github.com/kvonce/kvonce/client/internal/gincontext"
)

// ErrLostWrite prevents a commit. On the pool, the other statement would have survived the rollback.
var ErrLostWrite = errors.New("the rollback of one of the handler's transactions also undid a write that was " +
	"made outside it while it was open; make that write afterwards, or through the pool itself")

// Scope is one handler's use of a transaction. Nested mountings of the middleware have one each.
type Scope struct {
	*Tx
	call     *Call
	outer    *Scope          // the enclosing scope of the same transaction
	previous *Scope          // the enclosing scope on any pool
	handling context.Context // interrupts the scope's statements
	left     chan struct{}   // closed when the handler has returned or is abandoned
	queue    chan struct{}   // held by the first statement that waits for another goroutine's transaction
	guards   []*guard        // protected by the turn
	// failed is set if the handler's changes do not commit, even if the outer handler's do.
	failed, used atomic.Bool
}

type scopeKey struct{}

// Enter returns the context for a handler. Its statements are interrupted when handling is done.
func (t *Tx) Enter(ctx, handling context.Context) (context.Context, *Scope) {
	t.handling = handling
	return (&Scope{Tx: t, handling: handling}).addTo(ctx)
}

// Nest is like [Tx.Enter] for a handler that runs inside the handler of s.
func (s *Scope) Nest(ctx, handling context.Context) (context.Context, *Scope) {
	return (&Scope{Tx: s.Tx, outer: s, handling: handling}).addTo(ctx)
}

func (s *Scope) addTo(ctx context.Context) (context.Context, *Scope) {
	s.left, s.queue, s.previous = make(chan struct{}), make(chan struct{}, 1), innermost(ctx)
	ctx, s.call = newCall(ctx, s.db, running)
	return context.WithValue(ctx, scopeKey{}, s), s
}

func innermost(ctx context.Context) *Scope {
	s, _ := gincontext.ValueThroughCopy(ctx, scopeKey{}).(*Scope)
	return s
}

func find(ctx context.Context, pool *sql.DB) *Scope {
	s := innermost(ctx)
	for s != nil && s.db.Pool != pool {
		s = s.previous
	}
	return s
}

// Pin copies the current scopes of one context into another, so that no later lookup reaches a
// *gin.Context that another request has taken over. The result belongs to no [Call].
func Pin(to, from context.Context) context.Context {
	to = context.WithValue(to, callKey{}, (*Call)(nil))
	return context.WithValue(to, scopeKey{}, innermost(from))
}

// Used reports whether a statement has found the scope in its context.
func (s *Scope) Used() bool { return s.used.Load() }

// Rejection is like [Call.Rejection].
func (s *Scope) Rejection() error { return s.call.Rejection() }

// Leave follows a handler that has succeeded. It waits for a running statement, and rolls back the
// savepoints that are still open, reporting whether they had changes. An error must prevent the commit.
func (s *Scope) Leave() (undone bool, err error) {
	close(s.left)
	s.call.enter(returned)
	s.turn <- struct{}{}
	defer s.endTurn()
	if err := s.bufferRows(); err != nil {
		s.reader.fail(err)
	}
	undone = s.undo(func(p *Savepoint) bool { return p.scope == s || p.isAbandoned() })
	err = s.Rejection()
	if err == nil && s.lostWrite {
		err = ErrLostWrite
	}
	if err != nil {
		s.failed.Store(true)
	}
	return undone, err
}

// Abandon replaces Leave for a handler that has failed. running is nil if the handler has returned,
// and is otherwise closed when it does. A running handler loses a native connection.
func (s *Scope) Abandon(running <-chan struct{}) {
	s.failed.Store(true)
	if running != nil {
		s.turn <- struct{}{}
		disconnect, exposed := s.disconnect, s.exposed
		s.endTurn()
		if disconnect != nil {
			disconnect()
		}
		if exposed { // The locks are free, but the rollback must not use the connection at the same time.
			<-running
		}
	}
	_, _ = s.Leave()
}

func (s *Scope) hasLeft() bool {
	select {
	case <-s.left:
		return true
	default:
		return false
	}
}

// Within calls f with the scope that ctx carries for pool. If it returns false, the statement has not
// run and belongs on the pool.
func Within(ctx context.Context, pool *sql.DB, f func(*Scope) error) (joined bool, err error) {
	return find(ctx, pool).within(ctx, f)
}

// InHandler reports whether ctx carries a transaction on pool whose handler is still running.
func InHandler(ctx context.Context, pool *sql.DB) bool {
	for s := find(ctx, pool); s != nil; s = s.outer {
		if !s.hasLeft() {
			return true
		}
	}
	return false
}

func (s *Scope) within(ctx context.Context, f func(*Scope) error) (joined bool, err error) {
	if s == nil {
		return false, nil
	}
	if !s.used.Swap(true) {
		s.warnOfSharedSnapshot()
	}
	if err := f(s); err != sql.ErrTxDone || !s.hasLeft() {
		return true, err
	}
	err = s.awaitCommit(ctx)
	return err != nil, err
}

func (s *Scope) awaitCommit(ctx context.Context) error {
	if !s.hasFailed() {
		select {
		case <-s.ended:
		case <-ctx.Done():
			return ctx.Err()
		}
		if s.committed && !s.hasFailed() {
			return nil
		}
	}
	return Failure(sql.ErrTxDone, "the statement's context belongs to a request or message that did not commit; "+
		"use the pool itself for work that must survive a rollback")
}

func (s *Scope) hasFailed() bool { return s != nil && (s.failed.Load() || s.outer.hasFailed()) }

// Reserve makes joined statements fail while f has the connection of the transaction in ctx to
// itself. They would otherwise wait for f, which may be waiting for them.
func Reserve(ctx context.Context, tx *sql.Tx, f func(*Tx) error) (found bool, err error) {
	t, _ := ctx.Value(txKey{tx}).(*Tx)
	if t == nil {
		return false, nil
	}
	t.reserved.Store(true)
	defer t.reserved.Store(false)
	return true, f(t)
}

// IsReserved reports whether [Reserve] makes joined statements fail.
func (t *Tx) IsReserved() bool { return t.reserved.Load() }

type txKey struct{ tx *sql.Tx }

// Call runs a message's handler in a scope, and returns the results of both h and [Scope.Leave]. The
// handler also has the *sql.Tx itself.
func (t *Tx) Call(ctx, handling context.Context, h func(context.Context) error) (undone bool, err error) {
	ctx = WithCallbacks(ctx, &t.afterCommit)
	ctx, s := t.Enter(context.WithValue(ctx, txKey{t.tx}, t), handling)
	defer func() {
		if !s.hasLeft() {
			s.Abandon(nil)
		}
	}()
	if err := h(ctx); err != nil {
		return false, s.call.explain(err)
	}
	return s.Leave()
}
