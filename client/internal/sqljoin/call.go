package sqljoin

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/kvonce/kvonce/client/internal/gincontext"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// Call is one call of a handler. It remembers a rejected statement, so that the attempt fails even if
// the handler ignores that statement's error.
type Call struct {
	db        sqldb.DB
	enclosing *Call

	mu        sync.Mutex
	phase     phase
	own       *Session // the transaction of Once, if its caller began it on a joined pool
	rejection error
}

type phase int

const (
	claiming phase = iota
	running
	returned
)

type callKey struct{}

func callOf(ctx context.Context) *Call {
	c, _ := gincontext.ValueThroughCopy(ctx, callKey{}).(*Call)
	return c
}

func newCall(ctx context.Context, db sqldb.DB, initial phase) (context.Context, *Call) {
	c := &Call{db: db, enclosing: callOf(ctx), phase: initial}
	return context.WithValue(ctx, callKey{}, c), c
}

// Watch precedes a handler of Once, whose transaction a joined pool cannot find. The inbox's own
// statements must use the returned context too, because they show which transaction is the caller's.
func Watch(ctx context.Context, db sqldb.DB) (context.Context, *Call) {
	if !sqldb.HasJoinedPools() {
		return ctx, &Call{} // The handler may depend on the type of its caller's context.
	}
	return newCall(ctx, db, claiming)
}

// Run calls the handler that follows [Watch].
func (c *Call) Run(h func() ([]byte, error)) ([]byte, error) {
	c.enter(running)
	defer c.enter(returned) // h may panic.
	result, err := h()
	c.enter(returned)
	return result, c.explain(err)
}

func (c *Call) enter(next phase) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.phase = next
}

func (c *Call) isRunning() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.phase == running
}

// admit reports whether a statement in session may run whatever it does. It learns the caller's
// transaction from the statements that precede the handler.
func (c *Call) admit(session *Session) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.phase == claiming {
		c.own = session
	}
	return c.phase != running || c.own == session
}

// reject fails the attempt, and returns the error for the statement.
func (c *Call) reject(reason string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	rejection := Failure(nil, "%s", reason)
	if c.rejection == nil {
		c.rejection = rejection
	}
	return rejection
}

// Rejection returns the error of the first statement that was rejected, or nil.
func (c *Call) Rejection() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rejection
}

// explain returns the attempt's error for the handler's, which may be nil or hide the remedy. It drops
// a verdict such as GiveUp, because the program is at fault and not the message.
func (c *Call) explain(err error) error {
	switch rejection := c.Rejection(); {
	case rejection == nil:
		return err
	case err == nil || errors.Is(err, rejection):
		return rejection
	default:
		return fmt.Errorf("%w; the handler then returned: %v", rejection, err)
	}
}
