package httpapi

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/wire/problem"
)

// rejectionOf sends a request, given as its method and target, and expects the status 400.
func rejectionOf(t *testing.T, route, body string) problem.Details {
	method, target, _ := strings.Cut(route, " ")
	w := httptest.NewRecorder()
	newAPI(stubNode{}).ServeHTTP(w, httptest.NewRequest(method, target, strings.NewReader(body)))
	require.Equal(t, http.StatusBadRequest, w.Code, w.Body.String())
	var p problem.Details
	require.NoError(t, json.Unmarshal(w.Body.Bytes(), &p))
	return p
}

func TestUnknownNameIsAnUnknownCommand(t *testing.T) {
	for _, c := range []struct{ route, body, cause string }{
		{"GET /v1/kv/k?future", "", `unknown query parameter "future"`},
		{"GET /v1/watch?future", "", `unknown query parameter "future"`},
		{"GET /v1/kv?consistency=future", "", `consistency: "future" must be linearizable`},
		{"GET /v1/inbox/messages/c?state=future", "", `state: "future" must be in_progress`},
		{"GET /v1/inbox/dead-letters/c?reason=future", "", `reason: "future" must be key_conflict`},
		{"POST /v1/txn", `{"then":[{"putt":{}}]}`, `then[0] has an unknown field "putt"; valid fields: put,`},
		{"POST /v1/txn", `{"compare":[{"key":"k","size":1}]}`, `compare[0] has an unknown field "size"`},
		{"POST /v1/txn", `{"compare":[{"key":"k","op":"~","number":1}]}`, "compare[0].op must be one of"},
		{"POST /v1/inbox/resolve/c/m", `{"verdict":"future"}`, "verdict must be one of"},
		{"POST /v1/inbox/process/c/m", `{"future":1}`, `unknown field "future"`},
		{"POST /v1/inbox/process-batch/c", `{"messages":[{"future":1}]}`, `messages[0] has an unknown field "future"`},
	} {
		p := rejectionOf(t, c.route, c.body)
		require.Contains(t, p.Detail, c.cause)
		require.Equal(t, "UNKNOWN_COMMAND", p.Code, p.Detail)
		require.Contains(t, p.Detail, "check the spelling, or upgrade")
	}
}

// The node has recorded nothing, so the message must stay in its queue.
func TestWorkerRetriesAMessageWithAnUnknownField(t *testing.T) {
	p := rejectionOf(t, "POST /v1/inbox/process/c/m", `{"future":1}`)
	require.Equal(t, problem.Refused, p.Outcome)
	require.Equal(t, actionRetry, p.Action)
}

func TestMalformedValueIsAnInvalidArgument(t *testing.T) {
	for _, c := range []struct{ route, body string }{
		{"GET /v1/kv?limit=ten", ""},
		{"POST /v1/txn", `{"then":[{}]}`},
		{"POST /v1/txn", `{"compare":[{"key":"k","op":5,"number":1}]}`},
		{"POST /v1/inbox/process/c/m", `{"result":1}`},
	} {
		p := rejectionOf(t, c.route, c.body)
		require.Equal(t, "INVALID_ARGUMENT", p.Code, p.Detail)
	}
}
