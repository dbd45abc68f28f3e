package integration

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
)

func TestMiddlewareRunsTheRequestThatFollowsARoutersRedirect(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		mux := http.NewServeMux()
		mux.Handle("/credits/", creditAnd(respondCreated))
		outer := middlewareOn(b.open())
		webhook := outer
		webhook.KeyFunc = keyFromBody
		webhook.FingerprintFunc = func(_ *http.Request, body []byte) ([]byte, error) { return body, nil }
		for i, h := range []http.Handler{webhook.Wrap(mux), outer.Wrap(webhook.Wrap(mux))} {
			e := b.serve(h)
			require.Equal(t, []reply{created, replayed}, []reply{e.post(payment(i)), e.post(payment(i))})
		}
		// A handler that redirects after its work keeps that work.
		e := b.serve(outer.Wrap(creditAnd(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(307) })))
		require.Equal(t, []reply{{status: 307}, {status: 307, replayed: true}}, []reply{e.post(payment(2)), e.post(payment(2))})
		b.requireBalances(payments(3)...)
	})
}

func TestMiddlewareCommitsDespiteUnclosedRows(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		const query = "SELECT a.id FROM accounts a, accounts b, accounts c"
		for i, leaveOpen := range []func(context.Context) error{
			func(ctx context.Context) error { return sqlidempotent.Tx(ctx).QueryRowContext(ctx, query).Err() },
			func(ctx context.Context) error {
				_, err := sqlidempotent.Tx(ctx).QueryContext(ctx, query)
				return err
			},
		} {
			e := b.serve(middlewareOn(b.open()).Wrap(creditAnd(func(w http.ResponseWriter, r *http.Request) {
				assert.NoError(t, leaveOpen(r.Context()))
				respondCreated(w, r)
			})))
			require.Equal(t, created, e.post(payment(i)))
		}
		b.requireBalances(payments(2)...)
	})
}

func TestMiddlewareExplainsAHandlerThatHidesTheInbox(t *testing.T) {
	onEach(t, allDialects[:1], func(t *testing.T, b *bank) {
		running := func(statement string) *endpoint {
			return b.serve(middlewareOn(b.open()).Wrap(creditAnd(func(w http.ResponseWriter, r *http.Request) {
				assert.NoError(t, executeInRequest(r, statement))
				respondCreated(w, r)
			})))
		}
		for i, setting := range []string{"search_path", "role"} {
			change := "SET LOCAL " + setting + " = pg_monitor"
			e := running(change)
			e.post(payment(i)).requireProblem(t, 500, "INTERNAL", "refused")
			require.Contains(t, e.logs.String(), "role or search_path")
			require.Equal(t, created, running(change+"; SET LOCAL "+setting+" = DEFAULT").post(payment(i)))
		}
		b.requireBalances(payments(2)...)
	})
}

func TestMiddlewareGivesEachWriteWithoutAKeyItsOwnDownstreamKey(t *testing.T) {
	onEach(t, allDialects[2:], func(t *testing.T, b *bank) {
		e := b.serve(middlewareOn(b.open()).Wrap(creditAnd(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, sqlidempotent.Key(r.Context()))
		})))
		require.NotEqual(t, e.putWithoutKey(payment(0)), e.putWithoutKey(payment(0)))
	})
}

// An abandoned write without a key could overwrite its caller's next one.
func TestMiddlewareHidesADisconnectOnlyIfARetryCanGetTheResponse(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outer := middlewareOn(b.open())
		inner := outer
		inner.KeyFunc = keyFromBody
		abandon := func(m sqlidempotent.Middleware, work time.Duration) int {
			return b.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				ctx, disconnect := context.WithCancel(r.Context())
				defer disconnect()
				outer.Wrap(m.Wrap(creditAnd(func(w http.ResponseWriter, r *http.Request) {
					disconnect()
					select {
					case <-r.Context().Done():
					case <-time.After(work):
					}
					respondCreated(w, r)
				}))).ServeHTTP(w, r.WithContext(ctx))
			})).putWithoutKey(payment(0)).status
		}
		require.Equal(t, 503, abandon(outer, patience/2))
		require.Equal(t, 201, abandon(inner, 50*time.Millisecond))
		b.requireBalances(payment(0))
	})
}
