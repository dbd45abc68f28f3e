package sqljoin

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"slices"
	"time"
)

// warnAfter is how long a statement waits for one transaction before a deadlock is suspected.
const warnAfter = 5 * time.Second

// withoutWaiting is a context key that makes a statement fail with errWouldWait instead of waiting.
type withoutWaiting struct{}

var errWouldWait = errors.New("another goroutine's transaction is open")

// takeIsolatedTurn keeps transactions and writes out of another goroutine's open transaction. They
// share a session, so the database's locks would not do that, and updates would be lost.
func (s *Scope) takeIsolatedTurn(ctx context.Context, in *Savepoint, text []string) error {
	if err := s.takeTurn(ctx); err != nil || s.blockerOf(in, text) == nil {
		return err
	}
	s.endTurn()
	if ctx.Value(withoutWaiting{}) != nil {
		return errWouldWait
	}
	select { // Only the first in the queue tries again, because each attempt costs a turn.
	case s.queue <- struct{}{}:
		defer func() { <-s.queue }()
	case <-ctx.Done():
		return waitEnded(ctx)
	}
	for {
		if err := s.takeTurn(ctx); err != nil {
			return err
		}
		other := s.blockerOf(in, text)
		if other == nil {
			return nil
		}
		s.endTurn()
		if s.await(ctx, other); ctx.Err() != nil {
			return waitEnded(ctx)
		}
	}
}

func (s *Scope) await(ctx context.Context, other *Savepoint) {
	warning := time.AfterFunc(warnAfter, func() {
		s.db.WarnOnce("a handler's write or transaction is waiting for a transaction of another goroutine, because they " +
			"share a connection; if that goroutine waits for this one, commit first, or run the statement in that transaction")
	})
	defer warning.Stop()
	select {
	case <-other.lifetime.Done():
	case <-s.left:
	case <-s.handling.Done():
	case <-ctx.Done():
	}
}

func waitEnded(ctx context.Context) error {
	if err := ctx.Err(); err != context.DeadlineExceeded {
		return err
	}
	return Failure(ctx.Err(), "the statement waited for a transaction that another goroutine of its handler is using")
}

// blockerOf returns the savepoint that must end before a statement, or nil.
func (s *Scope) blockerOf(in *Savepoint, text []string) *Savepoint {
	if len(s.savepoints) == 0 || (in != nil && in.name != "") || (in == nil && !slices.ContainsFunc(text, isWrite)) {
		return nil
	}
	current := currentGoroutine()
	for _, p := range s.savepoints {
		if p.state == open && p.scope == s && p.goroutine != current {
			return p
		}
	}
	return nil
}

// currentGoroutine returns a text such as "goroutine 7 ". Nothing else distinguishes a parallel
// transaction, which must wait, from one that is begun inside another, which must not.
func currentGoroutine() string {
	var trace [32]byte
	name, _, _ := bytes.Cut(trace[:runtime.Stack(trace[:], false)], []byte("["))
	return string(name)
}
