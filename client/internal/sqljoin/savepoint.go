package sqljoin

import (
	"context"
	"database/sql"
	"slices"
	"strconv"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// Savepoint is a transaction that the application has begun within a handler. It is created in the
// database by its first statement. One goroutine can have several open, and end them in any order.
type Savepoint struct {
	scope *Scope
	// lifetime ends with the savepoint. If that is still open, the next turn rolls it back.
	lifetime context.Context
	end      context.CancelFunc

	// The turn guards these.
	name      string // empty unless it is in Tx.savepoints
	goroutine string // which ran its first statement, because one goroutine may begin it for another
	state     state
	// writers has made changes since the creation. nil stands for statements outside all savepoints.
	writers map[*Savepoint]bool
}

type state int

const (
	open state = iota
	committed
	rolledBack
)

// Begin returns a savepoint that rolls back when lifetime is done.
func (s *Scope) Begin(ctx, lifetime context.Context, level sql.IsolationLevel) (*Savepoint, error) {
	if s.IsReserved() { // The transaction's writes would never be sent, so nothing else would reject them.
		return nil, s.call.reject(statementInAdapt)
	}
	check := func(ctx context.Context, t *Tx) (Reader, error) { return nil, t.checkIsolation(ctx, level) }
	if err := s.Run(ctx, check); err != nil {
		return nil, err
	}
	p := &Savepoint{scope: s}
	p.lifetime, p.end = context.WithCancel(lifetime)
	return p, nil
}

// Run implements [Runner].
func (p *Savepoint) Run(ctx context.Context, f Action, text ...string) error {
	return p.explain(p.scope.run(ctx, p, f, text))
}

func (p *Savepoint) explain(err error) error {
	if err == sql.ErrTxDone && p.scope.hasLeft() {
		const cause = "a transaction was still open when its handler returned; start such work with sqlidempotent.AfterCommit"
		p.scope.db.WarnOnce(cause)
		return Failure(err, cause)
	}
	return err
}

// Commit keeps the changes, subject to the handler's commit. After an error, they are rolled back.
func (p *Savepoint) Commit(ctx context.Context) error {
	defer p.end()
	if err := p.scope.takeTurn(ctx); err != nil {
		return p.explain(err)
	}
	defer p.scope.endTurn()
	if p.state != open {
		return sql.ErrTxDone
	}
	err := p.scope.release(p)
	if err != nil {
		p.scope.undo(func(other *Savepoint) bool { return other == p })
	}
	return err
}

// Rollback cannot fail: if the changes cannot be undone now, the next turn or the whole
// transaction's rollback undoes them.
func (p *Savepoint) Rollback() {
	p.end()
	if p.scope.takeTurn(context.Background()) == nil {
		p.scope.endTurn()
	}
}

func (p *Savepoint) isAbandoned() bool { return p.lifetime.Err() != nil }

// create does nothing for a statement outside all savepoints.
func (p *Savepoint) create() error {
	switch {
	case p == nil:
		return nil
	case p.state != open || p.isAbandoned():
		return sql.ErrTxDone
	case p.name != "":
		return nil
	}
	t := p.scope.Tx
	t.savepointCount++
	name := "kvonce_join_" + strconv.Itoa(t.savepointCount)
	if err := t.exec("SAVEPOINT " + name); err != nil {
		return err
	}
	p.name, p.goroutine, p.writers = name, currentGoroutine(), map[*Savepoint]bool{}
	if t.hiddenWrites {
		p.writers[nil] = true
	}
	t.savepoints = append(t.savepoints, p)
	return nil
}

// noteStatement records who has written since each savepoint.
func (t *Tx) noteStatement(in *Savepoint, text []string) {
	if len(t.savepoints) == 0 {
		return
	}
	if in != nil && slices.ContainsFunc(text, rollsBackTo.MatchString) { // as for a nested transaction of GORM or pgx
		t.lostWrite = t.lostWrite || in.coversOthers()
	}
	if (in != nil && len(t.savepoints) == 1 && in.writers[in]) || !slices.ContainsFunc(text, mayWrite) {
		return
	}
	for _, p := range t.savepoints {
		p.writers[in] = true
	}
}

// coversOthers reports whether a rollback to p would undo a write that is meant to stay.
func (p *Savepoint) coversOthers() bool {
	for writer := range p.writers {
		if writer == nil || (writer != p && writer.state != rolledBack) {
			return true
		}
	}
	return false
}

// release ends p without undoing anything. It fails if the database has aborted the transaction.
func (t *Tx) release(p *Savepoint) error {
	if p.state = committed; p.name == "" {
		return nil
	}
	released, err := t.releaseEnded()
	if !released && err == nil { // Releasing p would also release a later savepoint that is open.
		err = t.exec("SELECT 1")
	}
	if err != nil {
		p.state = open
	}
	return err
}

// releaseEnded releases the latest savepoints, up to one that is open.
func (t *Tx) releaseEnded() (released bool, err error) {
	first := len(t.savepoints)
	for first > 0 && t.savepoints[first-1].state != open {
		first--
	}
	if first == len(t.savepoints) {
		return false, nil
	}
	if err := t.exec("RELEASE SAVEPOINT " + t.savepoints[first].name); err != nil {
		return false, err
	}
	t.forget(first)
	return true, nil
}

func (t *Tx) forget(first int) {
	for _, p := range t.savepoints[first:] {
		p.name, p.writers = "", nil
	}
	t.savepoints = t.savepoints[:first]
}

// undo rolls back the open savepoints that match, and reports whether they had changes. They end
// together, so that they do not count as each other's lost writes.
func (t *Tx) undo(matches func(*Savepoint) bool) (hadChanges bool) {
	var oldest, oldestWriter *Savepoint
	for _, p := range slices.Backward(t.savepoints) {
		if p.state == open && matches(p) {
			if p.state, oldest = rolledBack, p; p.writers[p] {
				oldestWriter = p
			}
		}
	}
	switch {
	case oldest == nil:
	case oldestWriter != nil:
		t.rollBackTo(oldestWriter)
	case t.db.Dialect == sqldb.Postgres && t.exec("SELECT 1") != nil: // It only has to clear an error.
		t.rollBackTo(oldest)
	}
	if oldest != nil {
		if _, err := t.releaseEnded(); err != nil {
			t.abort()
		}
	}
	return oldestWriter != nil
}

func (t *Tx) rollBackTo(p *Savepoint) {
	t.lostWrite = t.lostWrite || p.coversOthers()
	if t.exec(sqldb.RollbackTo(p.name)) != nil { // as after a deadlock on MySQL
		t.abort()
	}
	t.forget(slices.Index(t.savepoints, p) + 1)
}
