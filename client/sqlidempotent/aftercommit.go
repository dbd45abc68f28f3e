package sqlidempotent

import (
	"context"

	"github.com/kvonce/kvonce/client/internal/gincontext"
	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// AfterCommit calls f when the handler's changes are visible to other connections, before the caller
// gets the response or the message is acknowledged. Use it to invalidate a cache or to start a
// goroutine. The context of f has the values of ctx, but no transaction or deadline.
//
// It waits in a request that has a transaction (see [Tx]), and in a message of [sqlinbox.Inbox.Process],
// Run, RunBatch or Replay. Elsewhere it calls f at once, as in [sqlinbox.Inbox.Once] outside those.
//
// If you wrap a whole router, copy route parameters before the call, because the router reuses its
// context before f runs. A goroutine that f starts always needs such copies.
//
// f does not run for a duplicate, or if the attempt or a call of Once within it rolls back. A rollback
// to any other savepoint keeps it. A crash or an unconfirmed commit loses it, so use the outbox for work
// that must happen. A panic after the commit is logged, and does not change the result.
func AfterCommit(ctx context.Context, f func(context.Context)) {
	callbacks, detached := sqljoin.CallbacksOf(ctx), withoutTransaction(ctx)
	if callbacks == nil {
		f(detached)
		return
	}
	callbacks.Add(func() { f(detached) })
}

// withoutTransaction keeps the request's key, which a copy of Gin's context would hide.
func withoutTransaction(ctx context.Context) context.Context {
	detached := httponce.WithDownstreamKey(sqljoin.Pin(gincontext.Detach(ctx), ctx), Key(ctx))
	detached = sqljoin.WithCallbacks(detached, nil)
	return context.WithValue(detached, runKey{}, (*run)(nil))
}

// releaseCallbacks follows a success. An inner mounting's changes commit with the outer one's.
func (r *run) releaseCallbacks() {
	if r.outer != nil {
		r.outer.afterCommit.Add(r.afterCommit.Run)
	} else {
		r.afterCommit.Run()
	}
}
