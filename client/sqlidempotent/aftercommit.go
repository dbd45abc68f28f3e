package sqlidempotent

import (
	"context"
	"runtime/debug"
	"sync"

	"github.com/kvonce/kvonce/client/internal/gincontext"
	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// AfterCommit calls f when the request's changes are visible to other connections, before the caller
// gets the response. Use it to invalidate a cache or to start a goroutine. If [Tx] would return nil,
// it calls f at once. The context of f has the values of ctx, but no transaction or deadline.
//
// If you wrap a whole router, copy route parameters before the call, because the router reuses its
// context before f runs. A goroutine that f starts always needs such copies.
//
// f does not run for a replay or if the request rolls back, but a rollback to a savepoint keeps it. A
// crash or an unconfirmed commit loses it, so use the outbox for work that must happen. A panic after
// the commit is logged, and does not change the response.
func AfterCommit(ctx context.Context, f func(context.Context)) {
	r, detached := runOf(ctx), withoutTransaction(ctx)
	if r == nil {
		f(detached)
		return
	}
	r.afterCommit.add(func() {
		defer func() {
			if panicked := recover(); panicked != nil {
				r.request.Warn("panic after the commit: %v\n%s", panicked, debug.Stack())
			}
		}()
		f(detached)
	})
}

// withoutTransaction keeps the request's key, which a copy of Gin's context would hide.
func withoutTransaction(ctx context.Context) context.Context {
	detached := httponce.WithDownstreamKey(sqljoin.Pin(gincontext.Detach(ctx), ctx), Key(ctx))
	return context.WithValue(detached, runKey{}, (*run)(nil))
}

// callbacks are the functions that wait for a commit.
type callbacks struct {
	mu        sync.Mutex
	waiting   []func()
	committed bool
}

// add also accepts a function from a goroutine that has outlived its handler.
func (c *callbacks) add(f func()) {
	c.mu.Lock()
	late := c.committed
	if !late {
		c.waiting = append(c.waiting, f)
	}
	c.mu.Unlock()
	if late {
		f()
	}
}

func (c *callbacks) run() {
	c.mu.Lock()
	waiting := c.waiting
	c.waiting, c.committed = nil, true
	c.mu.Unlock()
	for _, f := range waiting {
		f()
	}
}

// releaseCallbacks follows a success. An inner mounting's changes commit with the outer one's.
func (r *run) releaseCallbacks() {
	if r.outer != nil {
		r.outer.afterCommit.add(r.afterCommit.run)
	} else {
		r.afterCommit.run()
	}
}
