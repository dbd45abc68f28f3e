package httpapi

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A retry maps to the same inbox message, and any significant difference between requests produces
// a different message.
func TestEquivalentKeyedWritesHaveSameIdentity(t *testing.T) {
	message := func(method, target, header, body string) string {
		node := &recordingNode{}
		r := httptest.NewRequest(method, target, strings.NewReader(body))
		if name, value, ok := strings.Cut(header, ": "); ok {
			r.Header.Set(name, value)
		}
		r.Header.Set("Idempotency-Key", "k1")
		newAPI(node).ServeHTTP(httptest.NewRecorder(), r)
		call := node.request.GetCall()
		require.Equal(t, "k1", string(call.GetMessageKey()))
		require.True(t, call.GetProcess().GetRecordFailed())
		return fmt.Sprintf("%x %x", call.GetConsumer(), node.request.GetIdentity())
	}
	seen := map[string]bool{}
	for _, equivalent := range [][][4]string{
		{{"PUT", "/v1/kv/a", "", "1"}, {"PUT", "/v1/kv/%61", "Accept: application/json", "1"}},
		{{"PUT", "/v1/kv/a", "", "2"}},
		{{"PUT", "/v1/kv/a", "If-None-Match: *", "1"}},
		{{"PUT", "/v1/kv/a", "If-Match: *", "1"}},
		{{"PUT", "/v1/kv/b/c|d", "", "1"}, {"PUT", "/v1/kv/b%2Fc%7cd", "", "1"}},
		{{"PUT", "/v1/kv/a?prev", "", "1"}},
		{{"PUT", "/v1/kv/a?prev&ttl=1h", "", "1"}, {"PUT", "/v1/kv/a?ttl=1h&prev=", "", "1"}},
		{{"DELETE", "/v1/kv/a", "", ""}},
		{{"POST", "/v1/incr/a", "", ""}},
		{{"POST", "/v1/txn", "", `{"then":[{"put":{"key":"a","value":"1"}}]}`}, {"POST", "/v1/txn", "", `{ "then": [ {"put": {"value":"1", "key":"\u0061"}} ] }`}},
		{{"POST", "/v1/txn", "", `{"then":[{"put":{"key":"a","value":"2"}}]}`}},
	} {
		first := equivalent[0]
		key := message(first[0], first[1], first[2], first[3])
		require.False(t, seen[key], first)
		seen[key] = true
		for _, m := range equivalent {
			require.Equal(t, key, message(m[0], m[1], m[2], m[3]))
		}
	}
}

// This fingerprint identifies a request on nodes that run the first release, and in the records
// that such nodes stored.
func TestFingerprintMatchesFirstRelease(t *testing.T) {
	node := &recordingNode{}
	r := httptest.NewRequest(http.MethodPut, "/v1/kv/%61?prev", strings.NewReader("ok"))
	r.Header.Set("Idempotency-Key", "k1")
	r.Header.Set("If-None-Match", "*")
	newAPI(node).ServeHTTP(httptest.NewRecorder(), r)
	sum := sha256.Sum256([]byte("\x0a/v1/kv/%61\x04prev\x02ok"))
	require.Equal(t, sum[:], node.request.GetCall().GetProcess().GetDelivery().GetFingerprint())
}

// A replay has the same status, headers and body as the first response, plus the
// Idempotent-Replayed header. This also holds for errors.
func TestReplayEqualsFirstResponse(t *testing.T) {
	send := func(method, target string, response *kvoncev1.Response) *httptest.ResponseRecorder {
		r := httptest.NewRequest(method, target, nil)
		r.Header.Set("Idempotency-Key", "k1")
		w := httptest.NewRecorder()
		newAPI(stubNode{response: response}).ServeHTTP(w, r)
		return w
	}
	for target, ops := range map[string][]*kvoncev1.OpResult{
		"POST /v1/incr/n":      {{Number: 5}},
		"PUT /v1/kv/k":         {{}, {Kvs: []*kvoncev1.KeyValue{newKey}}},
		"DELETE /v1/kv/k?prev": {{Previous: someKey}},
		"DELETE /v1/kv/k":      nil, // a failed precondition
		"POST /v1/incr/text":   nil,
	} {
		method, target, _ := strings.Cut(target, " ")
		response := func(status kvoncev1.InboxResult_Status, index uint64) *kvoncev1.Response {
			out := inboxResponse(status, ops...)
			out.Index = index
			if strings.HasSuffix(target, "text") {
				out.Code, out.Outcome = kvoncev1.Code_NOT_A_NUMBER, kvoncev1.Outcome_NOT_APPLIED
			}
			return out
		}
		first, again := send(method, target, response(kvoncev1.InboxResult_PROCESSED, 7)), send(method, target, response(kvoncev1.InboxResult_DUPLICATE, 9))
		require.Empty(t, first.Header().Get("Idempotent-Replayed"))
		require.Equal(t, "true", again.Header().Get("Idempotent-Replayed"))
		again.Header().Del("Idempotent-Replayed")
		require.Equal(t, []any{first.Code, first.Header(), first.Body.String()}, []any{again.Code, again.Header(), again.Body.String()}, target)
		if first.Code >= 400 {
			require.Contains(t, first.Body.String(), `"not_applied"`)
		}
	}
}

// An error that is not recorded has the outcome "refused": this attempt had no effect, but a retry
// may take effect.
func TestUnrecordedErrorHasOutcomeRefused(t *testing.T) {
	for key, want := range map[string]string{"": "not_applied", "k1": "refused"} {
		r := httptest.NewRequest(http.MethodPut, "/v1/kv/k", strings.NewReader(strings.Repeat("v", 1001)))
		if key != "" {
			r.Header.Set("Idempotency-Key", key)
		}
		w := httptest.NewRecorder()
		newAPI(stubNode{}).ServeHTTP(w, r)
		require.Contains(t, w.Body.String(), `"outcome":"`+want+`"`)
	}
	for target, headers := range map[string]http.Header{"/v1/txn": {"Idempotency-Key": {"k1"}}, "/v1/inbox/process/orders/1": nil} {
		r := httptest.NewRequest(http.MethodPost, target, strings.NewReader(`{"then":[{"put":{"key":"a"}}]}`))
		r.Header = headers
		w := httptest.NewRecorder()
		newAPI(stubNode{}).ServeHTTP(w, r)
		require.Equal(t, http.StatusBadRequest, w.Code)
		require.Contains(t, w.Body.String(), `"outcome":"refused"`, "an earlier attempt may have been applied under older validation rules")
	}
}

// A caller that sends only X-Idempotency-Key retries a write that is not deduplicated.
func TestWriteWithOnlyXIdempotencyKeyIsRejected(t *testing.T) {
	applied := &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Result: &kvoncev1.Response_Command{
		Command: &kvoncev1.CommandResult{Ops: []*kvoncev1.OpResult{{}, {Kvs: []*kvoncev1.KeyValue{newKey}}}}}}
	send := func(method, target string, headers ...string) *httptest.ResponseRecorder {
		w, r := httptest.NewRecorder(), httptest.NewRequest(method, target, nil)
		for _, name := range headers {
			r.Header.Set(name, "order-1")
		}
		newAPI(stubNode{response: proto.CloneOf(applied)}).ServeHTTP(w, r)
		return w
	}
	const misnamed = "X-Idempotency-Key"
	for method, target := range map[string]string{"PUT": "/v1/kv/a", "DELETE": "/v1/kv/a", "POST": "/v1/incr/a"} {
		w := send(method, target, misnamed)
		require.Equal(t, http.StatusBadRequest, w.Code, method)
		require.Contains(t, w.Body.String(), `"code":"IDEMPOTENCY_KEY_REQUIRED","outcome":"not_applied"`)
		require.Contains(t, w.Body.String(), "rename the header to Idempotency-Key")
	}
	require.Equal(t, http.StatusCreated, send("PUT", "/v1/kv/a").Code)
	require.Equal(t, http.StatusCreated, send("PUT", "/v1/kv/a", misnamed, "Idempotency-Key").Code)
}

// recordingNode stores the most recent write that has an Idempotency-Key, and rejects that write.
type recordingNode struct {
	stubNode
	request *kvoncev1.ProcessKeyedRequest
}

func (b *recordingNode) Process(_ context.Context, r *kvoncev1.ProcessKeyedRequest) *kvoncev1.Response {
	b.request = r
	return notReady
}
