package httpapi

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/wire/problem"
)

// This test covers requests that are rejected locally. TestHTTPAPIAndGoClientChooseTheSameQueueAction in package
// client covers the responses from the cluster.

func TestActionIsRetryForRequestsThatNeverReachTheCluster(t *testing.T) {
	open, saturated := checkOrigin(newAPI(stubNode{})), newAPI(stubNode{})
	saturated.pools.HTTPRequests.SetLimit(0)
	for _, call := range workerCalls {
		if call == "process-batch" { // Its path has no key. The next test covers its errors.
			continue
		}
		for _, c := range []struct {
			code, method, target, body, origin string
			handler                            http.Handler
		}{
			{"BUSY", "POST", "/c/k", "", "", saturated},
			{"CROSS_ORIGIN", "POST", "/c/k", "", "https://other.example", open},
			{"NO_SUCH_PATH", "POST", "/c", "", "", open},
			{"METHOD_NOT_ALLOWED", "PUT", "/c/k", "", "", open},
			{"KEY_EMPTY", "POST", "/c/", "", "", open},
			{"INVALID_ARGUMENT", "POST", "//k", "", "", open},
			{"UNKNOWN_COMMAND", "POST", "/c/k?x=1", "", "", open},
			{"UNKNOWN_COMMAND", "POST", "/c/k", `{"fense":1}`, "", open},
			{"REQUEST_TOO_LARGE", "POST", "/c/k", strings.Repeat(" ", 1001), "", open},
		} {
			r := httptest.NewRequest(c.method, "/v1/inbox/"+call+c.target, strings.NewReader(c.body))
			r.Header.Set("Origin", c.origin)
			w := httptest.NewRecorder()
			c.handler.ServeHTTP(w, r)
			var p problem.Details
			require.NoError(t, json.Unmarshal(w.Body.Bytes(), &p))
			require.Equal(t, []string{c.code, "retry"}, []string{p.Code, p.Action}, r.URL)
		}
	}
}

func TestOnlyResponsesToWorkerCallsHaveAnAction(t *testing.T) {
	worker := regexp.MustCompile(`^POST /v1/inbox/(process|process-batch|begin|extend|complete|abandon|release)/`)
	for _, e := range slices.Concat(exchanges, withoutPermission(exchanges)) {
		_, w := e.run()
		body := w.Body.String()
		want := worker.MatchString(e.operation) && !strings.Contains(body, `"granted"`)
		require.Equal(t, want, strings.Contains(body, `"action":"`), "%s: %s", e.operation, body)
	}
}
