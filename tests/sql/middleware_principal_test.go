package integration

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
)

// Authentication that runs inside the middleware has not set the user when Principal reads it.
func TestMiddlewareRejectsAnEmptyPrincipal(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		m.Principal = func(*http.Request) string { return "" }
		e := b.serve(m.Wrap(creditAnd(respondCreated)))
		e.post(payment(0)).requireProblem(t, http.StatusInternalServerError, "INTERNAL", "refused")
		require.Contains(t, e.logs.String(), "return sqlidempotent.Anonymous")
		require.Equal(t, created, e.putWithoutKey(payment(1)), "a write without a key stores no response")

		m.KeyFunc = keyFromBody
		withCustomKey := b.serve(m.Wrap(creditAnd(respondCreated)))
		withCustomKey.post(payment(2)).requireProblem(t, http.StatusInternalServerError, "INTERNAL", "refused")
		b.requireBalances(payment(1))
	})
}

func TestMiddlewareStoresAnonymousAsTheEmptyPrincipal(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		public := middlewareOn(b.open())
		public.Principal = func(*http.Request) string { return sqlidempotent.Anonymous }
		e := b.serve(public.Wrap(creditAnd(respondCreated)))
		require.Equal(t, created, e.post(payment(0)))
		require.Equal(t, replayed, e.post(payment(0)))

		public.KeyFunc = keyFromBody
		webhook := b.serve(public.Wrap(creditAnd(respondCreated)))
		require.Equal(t, created, webhook.post(payment(1)))
		require.Equal(t, replayed, webhook.post(payment(1)))
		require.Contains(t, b.table("SELECT message_key FROM kvonce_inbox_messages"), []string{string(payment(1).Body)})
		b.requireBalances(payments(2)...)
	})
}

func TestMiddlewareRunsARejectedWebhookAgain(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		m.KeyFunc = keyFromBody
		m.Principal = func(*http.Request) string { return sqlidempotent.Anonymous }
		require.Equal(t, http.StatusNotFound, b.serve(m.Wrap(creditAnd(http.NotFound))).post(payment(0)).status)
		require.Equal(t, created, b.serve(m.Wrap(creditAnd(respondCreated))).post(payment(0)))
		b.requireBalances(payment(0))
	})
}
