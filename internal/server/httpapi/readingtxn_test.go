package httpapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestTransactionOfGetsNeedsNoKeyAndStoresNothing(t *testing.T) {
	memcluster.Run(t, 3, nil, func(t *testing.T, c *memcluster.Cluster) {
		c.WaitRecords()
		leader := c.Leader()
		follower := c.Others(leader)[0]
		send := func(method, target, body string) *httptest.ResponseRecorder {
			w := httptest.NewRecorder()
			newAPI(follower.Service).ServeHTTP(w, httptest.NewRequest(method, target, strings.NewReader(body)))
			return w
		}
		value := strings.Repeat("v", 600_000)
		for _, key := range []string{"north", "south"} {
			require.Equal(t, http.StatusCreated, send(http.MethodPut, "/v1/kv/"+key, value).Code)
		}

		const (
			compare = `"compare": [{"key": "north", "exists": true}]`
			gets    = `[{"get": {"key": "north"}}, {"get": {"key": "south"}}]`
			writes  = `[{"get": {"key": "north"}}, {"delete": {"key": "south"}}]`
		)
		read := send(http.MethodPost, "/v1/txn", `{`+compare+`, "then": `+gets+`, "else": `+gets+`}`)
		require.Equal(t, http.StatusOK, read.Code)
		require.Equal(t, 2, strings.Count(read.Body.String(), value))
		require.Equal(t, http.StatusOK, send(http.MethodPost, "/v1/txn", `{`+compare+`}`).Code)
		require.Zero(t, leader.View().Inbox().Stats().Records)

		for _, branches := range []string{`"then": ` + writes, `"then": ` + gets + `, "else": ` + writes} {
			rejected := send(http.MethodPost, "/v1/txn", `{`+compare+`, `+branches+`}`)
			require.Contains(t, rejected.Body.String(), `"code":"IDEMPOTENCY_KEY_REQUIRED"`)
		}

		mustServe(t, follower.Service, http.MethodPost, "/v1/txn", `{`+compare+`}`) // with a key
		require.EqualValues(t, 1, leader.View().Inbox().Stats().Records)
	})
}
