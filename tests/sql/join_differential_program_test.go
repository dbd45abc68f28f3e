package integration

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/kvonce/kvonce/client/sqlinbox"
)

// diffSession is a database or a transaction. Its methods choose among the driver's ways of doing
// their job, and record the results.
type diffSession interface {
	exec(diffStatement)
	queryRow(diffStatement)
	query(diffStatement) diffRows // may be nil after an error
	special(diffPlace)            // uses a feature that only this driver has
	begin() diffTx                // a savepoint in a transaction, and nil after an error
}

type diffTx interface {
	diffSession
	commit() error
	rollback() error
	cancel()
}

type diffRows interface {
	next() bool // also scans the row
	close()
}

// diffProgram draws its steps from a seed while it runs, so two runs take the same steps for as
// long as their results agree.
type diffProgram struct {
	*rand.Rand
	diffSchema
	ctx    context.Context
	db     diffSession
	trace  []string
	lastID int
	// aborted is set while PostgreSQL may be rejecting the statements of the open transaction.
	aborted  bool
	cleanups []func()
}

// diffPlace is where a step runs.
type diffPlace struct {
	diffSession
	depth int
	inTx  bool
	// commits promises that neither the transaction nor a part of it rolls back.
	commits bool
}

func diffPick[T any](p *diffProgram, choices ...T) T { return choices[p.IntN(len(choices))] }

func (p *diffProgram) oneIn(n int) bool { return p.IntN(n) == 0 }

// record includes the types, on which an application's type switches and errors.As depend.
func (p *diffProgram) record(step string, results ...any) {
	for _, result := range results {
		switch err, isError := result.(error); {
		case isAbortedError(err): // Its wrapping depends on the connection's statement cache.
			step += " | aborted"
		case isError:
			step += fmt.Sprintf(" | %T(%[1]v)", err)
		default:
			step += fmt.Sprintf(" | %T(%#[1]v)", result)
		}
	}
	p.trace = append(p.trace, strings.Join(strings.Fields(step), " "))
}

func isAbortedError(err error) bool {
	server, ok := errors.AsType[*pgconn.PgError](err)
	return ok && server.Code == "25P02"
}

func (p *diffProgram) run() {
	top := diffPlace{diffSession: p.db}
	p.steps(top, 12)
	if p.oneIn(4) {
		p.leaveOpen(top)
	}
}

func (p *diffProgram) steps(at diffPlace, most int) {
	for range 1 + p.IntN(most) {
		p.step(at)
	}
}

func (p *diffProgram) step(at diffPlace) {
	switch n := p.IntN(12); {
	case n < 2 && at.depth < 3:
		p.transaction(at)
	case n < 4 && at.depth < 3:
		p.loop(at)
	case n < 5 && at.inTx:
		p.outsideTx(at)
	case n < 7:
		at.special(at)
	case n < 8:
		at.queryRow(p.orFailing(at, p.read(diffPick(p, "items", "fixed"))))
	default:
		at.exec(p.orFailing(at, p.write("items")))
	}
}

// failsNow decides whether the next statement is one that fails. See "failed statement outside a
// transaction" in joinDifferences.
func (p *diffProgram) failsNow(at diffPlace) bool {
	aborts := p.dialect == sqlinbox.Postgres
	if (aborts && (!at.inTx || at.commits || p.aborted)) || !p.oneIn(5) {
		return false
	}
	p.aborted = aborts
	return true
}

func (p *diffProgram) orFailing(at diffPlace, s diffStatement) diffStatement {
	if p.failsNow(at) {
		s = diffPick(p, slices.Concat(p.failsToRun(), p.failsToPrepare(), p.hasBadArguments())...)
		s.fails = true
	}
	return s
}

// outsideTx uses the database while a transaction is open, within the limits of joinDifferences.
func (p *diffProgram) outsideTx(at diffPlace) {
	switch {
	case p.aborted:
	case at.commits && p.dialect != sqlinbox.SQLite && p.oneIn(2): // SQLite's pool would wait for the lock.
		p.db.exec(p.write("notes"))
	default:
		p.db.queryRow(p.read("fixed"))
	}
}

func (p *diffProgram) transaction(at diffPlace) {
	wasAborted, tx := p.aborted, at.begin()
	if tx == nil {
		return
	}
	inner := diffPlace{tx, at.depth + 1, true, at.commits || (!at.inTx && p.oneIn(4))}
	p.steps(inner, 5)
	switch n := p.IntN(5); {
	case inner.commits || n < 2:
		p.record("commit", tx.commit())
	case n < 4 || at.inTx:
		p.record("rollback", tx.rollback())
		p.aborted = wasAborted
	default:
		tx.cancel()
	}
	if !at.inTx {
		p.aborted = false
		p.afterEnd(tx)
	}
}

func (p *diffProgram) afterEnd(tx diffTx) {
	if p.oneIn(2) {
		p.record("deferred rollback", tx.rollback())
		tx.exec(p.write("items"))
	}
}

// loop reads several results at once, and runs steps between their rows.
func (p *diffProgram) loop(at diffPlace) {
	open := p.openRows(at)
	for len(open) > 0 {
		switch {
		case !p.oneIn(3):
		case at.inTx: // see "statement in a transaction's row loop" in joinDifferences
			p.outsideTx(at)
		default:
			p.step(diffPlace{diffSession: at.diffSession, depth: at.depth + 1})
		}
		if i := p.IntN(len(open)); p.oneIn(8) || !open[i].next() {
			open[i].close()
			open = append(open[:i], open[i+1:]...)
		}
	}
}

// openRows reads each first row, because a driver may not run its query until then.
func (p *diffProgram) openRows(at diffPlace) (open []diffRows) {
	for more := true; more; more = !at.inTx && p.oneIn(3) {
		switch rows := at.query(p.orFailing(at, p.read(diffPick(p, "items", "fixed")))); {
		case rows == nil:
		case rows.next():
			open = append(open, rows)
		default:
			rows.close()
		}
	}
	return open
}

// leaveOpen ends the program as code does that forgets a Close and a Commit.
func (p *diffProgram) leaveOpen(at diffPlace) {
	if rows := at.query(p.read("fixed")); rows != nil {
		p.cleanups = append(p.cleanups, rows.close)
	}
	if tx := at.begin(); tx != nil {
		p.steps(diffPlace{diffSession: tx, depth: 1, inTx: true}, 3)
		p.cleanups = append(p.cleanups, func() { _ = tx.rollback() }) // The final tables show its effect.
	}
}
