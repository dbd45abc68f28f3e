package sqljoin

import (
	"context"
	"runtime/debug"
	"sync"

	"github.com/kvonce/kvonce/client/internal/gincontext"
)

// Callbacks are the functions that wait for the commit of one attempt at a request or message.
type Callbacks struct {
	// Warn logs a function's panic.
	Warn func(format string, args ...any)

	mu        sync.Mutex
	waiting   []func()
	committed bool
}

type callbacksKey struct{}

// WithCallbacks sets the result of [CallbacksOf]. c may be nil.
func WithCallbacks(ctx context.Context, c *Callbacks) context.Context {
	return context.WithValue(ctx, callbacksKey{}, c)
}

// CallbacksOf returns those of the innermost request or message in ctx, or nil.
func CallbacksOf(ctx context.Context) *Callbacks {
	c, _ := gincontext.Value(ctx, callbacksKey{}).(*Callbacks)
	return c
}

// NestCallbacks precedes a savepoint. The functions that are added with the returned context wait for
// the enclosing commit if keep is called, and never run otherwise.
func NestCallbacks(ctx context.Context) (_ context.Context, keep func()) {
	outer := CallbacksOf(ctx)
	if outer == nil {
		return ctx, func() {}
	}
	inner := &Callbacks{Warn: outer.Warn}
	return WithCallbacks(ctx, inner), func() { outer.Add(inner.Run) }
}

// Add also accepts a function from a goroutine that has outlived its handler.
func (c *Callbacks) Add(f func()) {
	c.mu.Lock()
	late := c.committed
	if !late {
		c.waiting = append(c.waiting, f)
	}
	c.mu.Unlock()
	if late {
		c.call(f)
	}
}

// Run follows the commit, once its connection is free.
func (c *Callbacks) Run() {
	c.mu.Lock()
	waiting := c.waiting
	c.waiting, c.committed = nil, true
	c.mu.Unlock()
	for _, f := range waiting {
		c.call(f)
	}
}

func (c *Callbacks) call(f func()) {
	defer func() {
		if panicked := recover(); panicked != nil {
			c.Warn("panic after the commit: %v\n%s", panicked, debug.Stack())
		}
	}()
	f()
}
