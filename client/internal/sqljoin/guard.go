package sqljoin

import (
	"context"
	"slices"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// guard notices the writes that a savepoint of the inbox covers, but that its handler has not made.
type guard struct {
	goroutine    string
	started      bool // by its first statement, which creates the savepoint
	coversOthers bool
	undo         string // the statement that rolls back to it
}

// Guard implements [sqldb.Shared].
func (v *View) Guard(ctx context.Context, name string) (_ context.Context, end func()) {
	s, g := v.scope, &guard{goroutine: currentGoroutine(), undo: sqldb.RollbackTo(name)}
	s.whileOpen(func() { s.guards = append(s.guards, g) })
	return context.WithValue(ctx, g, true), func() {
		s.whileOpen(func() { s.guards = slices.DeleteFunc(s.guards, func(other *guard) bool { return other == g }) })
	}
}

// whileOpen calls f in a turn, unless the handler has returned.
func (s *Scope) whileOpen(f func()) {
	select {
	case s.turn <- struct{}{}:
		defer s.endTurn()
		f()
	case <-s.left:
	}
}

func (s *Scope) noteInGuards(ctx context.Context, text []string) {
	for _, g := range s.guards {
		switch {
		case ctx.Value(g) != nil:
			g.started = true
			s.lostWrite = s.lostWrite || (g.coversOthers && slices.Contains(text, g.undo))
		case g.started && slices.ContainsFunc(text, mayWrite) && currentGoroutine() != g.goroutine:
			g.coversOthers = true
		}
	}
}
