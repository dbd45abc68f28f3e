package middleware

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const jsonType = "application/json"

func eventID(_ *http.Request, body []byte) (string, error) {
	var event struct{ ID string }
	err := json.Unmarshal(body, &event)
	return event.ID, err
}

func eventType(_ *http.Request, body []byte) ([]byte, error) {
	var event struct{ Type string }
	err := json.Unmarshal(body, &event)
	return []byte(event.Type), err
}

// webhooks returns a middleware that deduplicates requests by the "id" field of their body. Each
// call uses a new consumer name.
func webhooks(c *client.Client) idempotent.Middleware {
	return idempotent.Middleware{Client: c, Service: rand.Text(), KeyFunc: eventID,
		Principal: func(r *http.Request) string { return cmp.Or(r.URL.Query().Get("tenant"), idempotent.Anonymous) }}
}

// expect sends a JSON body with the send function, and checks the resulting status and summary.
func expect(t *testing.T, h http.Handler, target, body string, status int, summary string) {
	t.Helper()
	gotStatus, gotSummary := send(h, target, jsonType, body)
	require.Equal(t, []any{status, summary}, []any{gotStatus, gotSummary}, "%s %.80s", target, body)
}

func expireResponses(t *testing.T, m idempotent.Middleware) {
	retention := client.Spans{Retention: time.Hour, ResultRetention: time.Millisecond}
	_, err := m.Client.Inbox().DeclareConsumer(t.Context(), m.Service, retention)
	require.NoError(t, err)
}

func awaitExpiredResponses(t *testing.T, m idempotent.Middleware) {
	require.Eventually(t, func() bool {
		for record, err := range m.Client.Inbox().Messages(t.Context(), m.Service, client.MessageCompleted, 0) {
			if err != nil || !record.ResultGone {
				return false
			}
		}
		return true
	}, time.Minute, 20*time.Millisecond)
}

func recordCount(t *testing.T, c *client.Client) uint64 {
	stats, err := c.Inbox().Stats(t.Context())
	require.NoError(t, err)
	return stats.GetRecords()
}

func TestWebhookIsRecordedOnceUnderIDFromKeyFunc(t *testing.T) {
	handled, m := &counter{}, webhooks(open(t))
	h, before := m.Wrap(handled), recordCount(t, m.Client)
	expect(t, h, "/hook", `{"id":"evt_1"}`, 200, "")
	expect(t, h, "/hook", `{ "id": "evt_1" }`, 200, "true")
	expect(t, h, "/hook", `{"id":"evt_2"}`, 200, "") // This request is new, even though all requests in this test have the same Idempotency-Key.
	require.EqualValues(t, 2, handled.runs.Load())
	require.Equal(t, before+2, recordCount(t, m.Client))
	_, err := m.Client.Inbox().Message(t.Context(), m.Service, "evt_1")
	require.NoError(t, err)
}

func TestRequestsWithoutValidKeyStoreNothing(t *testing.T) {
	handled, m := &counter{}, webhooks(open(t))
	m.FingerprintFunc, m.MaxRequest = eventType, 100
	h, before := m.Wrap(handled), recordCount(t, m.Client)
	expect(t, h, "/hook", `{}`, 400, "IDEMPOTENCY_KEY_REQUIRED not_applied")
	expect(t, h, "/hook", `{"id":`, 400, "INVALID_ARGUMENT not_applied")
	expect(t, h, "/hook", `{"id":"undefined"}`, 400, "INVALID_ARGUMENT not_applied")
	expect(t, h, "/hook", `{"id":"evt_1","type":7}`, 400, "INVALID_ARGUMENT refused")
	expect(t, h, "/hook", `{"id":"evt_1"}`+strings.Repeat(" ", 100), 413, "REQUEST_TOO_LARGE refused")
	consuming := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		h.ServeHTTP(w, r)
	})
	expect(t, consuming, "/hook", `{"id":"evt_1"}`, 500, "BODY_CONSUMED refused")
	require.Zero(t, handled.runs.Load())
	require.Equal(t, before, recordCount(t, m.Client))
}

func TestHandlerGetsBodyAfterKeyFuncReadsIt(t *testing.T) {
	m := webhooks(open(t))
	m.Required = []string{}
	m.KeyFunc = func(r *http.Request, _ []byte) (string, error) { return r.PostFormValue("id"), nil }
	m.FingerprintFunc = func(r *http.Request, _ []byte) ([]byte, error) { return io.ReadAll(r.Body) }
	var bodies []string
	h := m.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		require.NoError(t, err)
		bodies = append(bodies, string(body))
	}))
	for _, body := range []string{"id=1", "id=1", "id=1&x=2", "x=2", "x=2"} {
		send(h, "/hook", "application/x-www-form-urlencoded", body)
	}
	require.Equal(t, []string{"id=1", "x=2", "x=2"}, bodies)
}

func TestCustomKeysNeverCollide(t *testing.T) {
	handled, m := &counter{}, webhooks(open(t))
	m.FingerprintFunc = eventType
	h, long := m.Wrap(handled), strings.Repeat("k", 5000)
	byHeader := m
	byHeader.KeyFunc, byHeader.Principal = nil, anonymousCaller
	expect(t, byHeader.Wrap(handled), "/hook", `{}`, 200, "")
	requests := []struct{ tenant, key string }{
		{"", "k"}, {"a", "k"}, {"b", "k"}, {"", "key 1:a,1:k,"}, {"", "ключ/1 2"},
		{"", "request 0:,4:POST,5:/hook,1:k,"}, {"", "0:,4:POST,5:/hook,1:k,"},
		{"", long + "1"}, {"", long + "2"}, {"a", long + "1"}, {long, "k"}, {"", long[:4096]}, {"", long[:4097]},
	}
	for _, replayed := range []string{"", "true"} {
		for _, r := range requests {
			expect(t, h, "/hook?tenant="+r.tenant, `{"id":"`+r.key+`"}`, 200, replayed)
		}
	}
	require.EqualValues(t, 1+len(requests), handled.runs.Load())
}

func TestDefaultFingerprintCoversWholeRequestWhenKeyFuncIsSet(t *testing.T) {
	const event = `{"id":"evt_1"}`
	handled := &counter{}
	h := webhooks(open(t)).Wrap(handled)
	expect(t, h, "/hook", event, 200, "")
	expect(t, h, "/other", event, 422, "CONFLICT refused")
	expect(t, h, "/hook?attempt=2", event, 422, "CONFLICT refused")
	expect(t, h, "/hook", `{"id":"evt_1","attempt":2}`, 422, "CONFLICT refused")
	put, w := httptest.NewRequest(http.MethodPut, "/hook", strings.NewReader(event)), httptest.NewRecorder()
	put.Header.Set("Content-Type", jsonType)
	h.ServeHTTP(w, put)
	require.Equal(t, http.StatusUnprocessableEntity, w.Code)
	require.EqualValues(t, 1, handled.runs.Load())
}

// checkRetriesThatDiffer sends retries that differ from the original request, and checks that only
// a different event type causes a conflict.
func checkRetriesThatDiffer(t *testing.T, m idempotent.Middleware) {
	const conflicting = `{"id":"evt_1","type":"refunded"}`
	handled := &counter{}
	m.FingerprintFunc = eventType
	h := m.Wrap(handled)
	expect(t, h, "/hook", `{"id":"evt_1","type":"paid","pending_webhooks":2}`, 200, "")
	expect(t, h, "/moved?attempt=2", `{"id":"evt_1","type":"paid","pending_webhooks":1}`, 200, "true")
	expect(t, h, "/hook", conflicting, 422, "CONFLICT refused")
	require.EqualValues(t, 1, handled.runs.Load())
	var payloads []string
	for letter, err := range m.Client.Inbox().DeadLettersOf(t.Context(), m.Service, "evt_1") {
		require.NoError(t, err)
		payloads = append(payloads, string(letter.Payload))
	}
	require.Equal(t, []string{conflicting}, payloads)
}

func TestFingerprintFuncIgnoresIrrelevantDifferences(t *testing.T) {
	checkRetriesThatDiffer(t, webhooks(open(t)))
}

func TestFingerprintFuncWithTheIdempotencyKeyHeader(t *testing.T) {
	t.Parallel()
	handled, m := &counter{}, webhooks(open(t))
	m.KeyFunc, m.FingerprintFunc, m.Principal = nil, eventType, anonymousCaller
	h := m.Wrap(handled)
	expect(t, h, "/orders", `{"type":"a","sent":1}`, 200, "")
	expect(t, h, "/orders?attempt=2", `{"type":"a","sent":2}`, 200, "true")
	expect(t, h, "/orders", `{"type":"b","sent":1}`, 422, "IDEMPOTENCY_KEY_REUSED refused")

	m.Service += " without responses"
	expireResponses(t, m)
	h = m.Wrap(handled)
	expect(t, h, "/orders", `{"type":"a","sent":1}`, 200, "")
	awaitExpiredResponses(t, m)
	expect(t, h, "/orders", `{"type":"a","sent":3}`, 410, "ANSWER_GONE applied")
	require.EqualValues(t, 2, handled.runs.Load())
}

func TestDuplicateWebhookGetsOriginalStatusWithoutBody(t *testing.T) {
	for _, status := range []int{http.StatusAccepted, http.StatusPaymentRequired} {
		m, runs := webhooks(open(t)), 0
		m.MaxResponse = 10
		h := m.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			runs++
			http.Error(w, "longer than MaxResponse", status)
		}))
		expect(t, h, "/hook", `{"id":"evt_1"}`, status, "")
		expect(t, h, "/hook", `{"id":"evt_1"}`, status, "true")
		require.Equal(t, 1, runs)
	}
}

func TestWebhookDuplicatesSucceedAfterTheResponseHasExpired(t *testing.T) {
	t.Parallel()
	handled, m := &counter{}, webhooks(open(t))
	expireResponses(t, m)
	h := m.Wrap(handled)
	expect(t, h, "/hook", `{"id":"evt_1"}`, 200, "")
	awaitExpiredResponses(t, m)
	expect(t, h, "/hook", `{"id":"evt_1"}`, 200, "true")
	require.EqualValues(t, 1, handled.runs.Load())
}

func TestRejectedWebhookRunsAgainIfHandlerCalledNothingDone(t *testing.T) {
	rejection := errors.New("unknown event type")
	h := webhooks(open(t)).Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if rejection != nil {
			idempotent.NothingDone(r.Context())
			http.Error(w, rejection.Error(), http.StatusBadRequest)
		}
	}))
	expect(t, h, "/hook", `{"id":"evt_1"}`, 400, "")
	rejection = nil
	expect(t, h, "/hook", `{"id":"evt_1"}`, 200, "")
	expect(t, h, "/hook", `{"id":"evt_1"}`, 200, "true")
}

// connectAs creates a user with one permission, and returns a client with the user's token.
func connectAs(t *testing.T, admin *client.Client, address, user string, grant *kvoncev1.Grant) *client.Client {
	token, hash := client.NewToken()
	role := &kvoncev1.Role{Name: user, Grants: []*kvoncev1.Grant{grant}}
	_, err := admin.ChangeAccess(t.Context(),
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: user, Roles: []string{user}}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{Hash: hash, User: user}}})
	require.NoError(t, err)
	return connect(t, client.WithEndpoints(address), client.WithToken(token))
}

func connect(t *testing.T, options ...client.Option) *client.Client {
	c, err := client.Open(t.Context(), options...)
	require.NoError(t, err)
	// Close may fail, because an anonymous client cannot deregister once authentication is enabled.
	t.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

func TestWebhooksWithAuthentication(t *testing.T) {
	t.Parallel()
	address, stop := start()
	t.Cleanup(stop)
	anonymous := connect(t, client.WithEndpoints(address))
	_, err := anonymous.ChangeAccess(t.Context(), &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{}})
	require.NoError(t, err)
	root := connectAs(t, anonymous, address, "root", &kvoncev1.Grant{Right: kvoncev1.Grant_ADMINISTER})
	m := webhooks(connectAs(t, anonymous, address, "receiver",
		&kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Name: []byte("stripe")}))
	_, err = root.ChangeAccess(t.Context(), &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
	require.NoError(t, err)

	// A misconfigured receiver must respond with a status that makes the provider retry.
	handled := &counter{}
	expect(t, m.Wrap(handled), "/hook", `{"id":"evt_1"}`, 503, "NOT_ALLOWED refused")
	expect(t, webhooks(anonymous).Wrap(handled), "/hook", `{"id":"evt_1"}`, 503, "UNAUTHENTICATED refused")
	require.Zero(t, handled.runs.Load())

	m.Service = "stripe"
	checkRetriesThatDiffer(t, m)
}
