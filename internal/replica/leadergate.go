package replica

import "sync/atomic"

// gate is open while this node is the leader and has applied the barrier of its term.
type gate struct {
	term atomic.Uint64 // 0 means closed
}

func (g *gate) open(term uint64) { g.term.Store(term) }
func (g *gate) close()           { g.term.Store(0) }

// leading returns the term for which the gate is open; ok is false if it is closed.
func (g *gate) leading() (term uint64, ok bool) {
	term = g.term.Load()
	return term, term != 0
}

// check returns ErrNotLeader if the gate is closed.
func (g *gate) check() error {
	if _, ok := g.leading(); !ok {
		return ErrNotLeader
	}
	return nil
}
