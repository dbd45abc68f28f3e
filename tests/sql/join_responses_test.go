package integration

import (
	"cmp"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestJoinKeepsNothingAfterAFailingResponse(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		serve := func(respond http.HandlerFunc) *endpoint {
			return j.serve(j.keys.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				assert.NoError(t, cmp.Or(j.credit(r.Context(), 0), j.open(r.Context(), 1).commit()))
				respond(w, r)
			})))
		}
		for name, c := range failingResponses {
			e := serve(c.respond)
			require.Equal(t, c.status, e.post(payment(0)).status, name)
			require.Contains(t, e.logs.String(), c.logged, name)
			require.Zero(t, j.rows("messages"), name)
		}
		e := serve(respondCreated)
		require.Equal(t, []reply{created, replayed}, []reply{e.post(payment(0)), e.post(payment(0))})
		j.requireBalances(payments(2)...)
	})
}
