package integration

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
)

func TestMiddlewareRunsCallbacksOnlyAfterItsCommit(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		pool := b.poolOf(1) // The callback needs the request's connection.
		var calls atomic.Int64
		notifyAnd := func(respond http.HandlerFunc) http.Handler {
			return creditAnd(func(w http.ResponseWriter, r *http.Request) {
				sqlidempotent.AfterCommit(r.Context(), func(ctx context.Context) {
					var credited int64
					row := pool.QueryRowContext(ctx, "SELECT COUNT(*) FROM accounts WHERE balance > 0")
					assert.NoError(t, row.Scan(&credited))
					assert.Equal(t, calls.Add(1), credited)
					assert.Nil(t, sqlidempotent.Tx(ctx))
				})
				respond(w, r)
			})
		}
		outer := middlewareOn(b.openOn(pool))
		inner := outer
		inner.KeyFunc = keyFromBody
		for _, c := range failingResponses {
			b.serve(outer.Wrap(notifyAnd(c.respond))).post(payment(0))
		}
		b.serve(outer.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			inner.Wrap(notifyAnd(respondCreated)).ServeHTTP(w, r)
			panic(http.ErrAbortHandler)
		}))).post(payment(0))
		require.Zero(t, calls.Load())

		for i, h := range []http.Handler{notifyAnd(respondCreated), notifyAnd(decline), inner.Wrap(notifyAnd(respondCreated))} {
			e := b.serve(outer.Wrap(h))
			for range 2 {
				e.post(payment(i))
				require.EqualValues(t, i+1, calls.Load())
			}
		}
	})
}

func TestMiddlewareRunsALateCallbackUnlessItRolledBack(t *testing.T) {
	onEach(t, allDialects[2:], func(t *testing.T, b *bank) {
		runs := func(ctx context.Context) (ran bool) {
			sqlidempotent.AfterCommit(ctx, func(context.Context) { ran = true })
			return ran
		}
		require.True(t, runs(t.Context()))
		for _, status := range []int{http.StatusBadGateway, http.StatusCreated} {
			contexts := make(chan context.Context, 1)
			b.serve(middlewareOn(b.open()).Wrap(creditAnd(func(w http.ResponseWriter, r *http.Request) {
				contexts <- r.Context()
				w.WriteHeader(status)
			}))).post(payment(0))
			require.Equal(t, status == http.StatusCreated, runs(<-contexts))
		}
	})
}

// An error status would make the caller repeat a write that has committed.
func TestMiddlewareSendsItsResponseAfterACallbackPanics(t *testing.T) {
	onEach(t, allDialects[2:], func(t *testing.T, b *bank) {
		var continued atomic.Bool
		e := b.serve(middlewareOn(b.open()).Wrap(creditAnd(func(w http.ResponseWriter, r *http.Request) {
			sqlidempotent.AfterCommit(r.Context(), func(context.Context) { panic("no cache") })
			sqlidempotent.AfterCommit(r.Context(), func(context.Context) { continued.Store(true) })
			respondCreated(w, r)
		})))
		require.Equal(t, created, e.putWithoutKey(payment(0)))
		require.True(t, continued.Load())
		require.Contains(t, e.logs.String(), "no cache")
	})
}
