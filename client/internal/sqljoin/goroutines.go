package sqljoin

import (
	"bytes"
	"context"
	"runtime"
	"slices"
)

// takeIsolatedTurn keeps transactions and writes out of another goroutine's open transaction. They
// share a session, so the database's locks would not do that, and updates would be lost.
func (s *Scope) takeIsolatedTurn(ctx context.Context, in *Savepoint, text []string) error {
	for {
		if err := s.takeTurn(ctx); err != nil {
			return err
		}
		other := s.blockerOf(in, text)
		if other == nil {
			return nil
		}
		s.endTurn()
		select {
		case <-other.lifetime.Done():
		case <-s.left:
		case <-s.handling.Done():
		case <-ctx.Done():
		}
		if err := ctx.Err(); err == context.DeadlineExceeded {
			return Failure(err, "the statement waited for a transaction that another goroutine of its handler is using")
		}
	}
}

// blockerOf returns the savepoint that must end before a statement, or nil.
func (s *Scope) blockerOf(in *Savepoint, text []string) *Savepoint {
	if len(s.savepoints) == 0 || in != nil && in.name != "" || in == nil && !slices.ContainsFunc(text, mayWrite) {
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
