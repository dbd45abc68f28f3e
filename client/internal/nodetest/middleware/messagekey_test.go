package middleware

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"io"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/internal/testkit/legacyrequest"
)

// counter is a handler that counts how often it runs.
type counter struct{ runs atomic.Int64 }

func (c *counter) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	c.runs.Add(1)
	_, _ = io.WriteString(w, "charged")
}

func newMiddleware(t *testing.T, service string) idempotent.Middleware {
	return idempotent.Middleware{Client: open(t), Service: service, Principal: func(*http.Request) string { return "alice" }}
}

// send posts a request with the Idempotency-Key "k". It returns the status and a summary: the code
// and outcome of an error response, or else the Idempotent-Replayed header.
func send(h http.Handler, target, contentType, body string) (status int, summary string) {
	r := httptest.NewRequest(http.MethodPost, target, strings.NewReader(body))
	r.Header.Set("Idempotency-Key", "k")
	r.Header.Set("Content-Type", contentType)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	var p struct{ Code, Outcome string }
	if json.Unmarshal(w.Body.Bytes(), &p) == nil && p.Code != "" {
		return w.Code, p.Code + " " + p.Outcome
	}
	return w.Code, w.Header().Get("Idempotent-Replayed")
}

// routed returns a ServeMux that routes pattern to h.
func routed(pattern string, h http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle(pattern, h)
	return mux
}

// A new version of the service may be deployed between a request and its retry. That version may
// rename routes or move the middleware within the handler chain.
func TestRetryIsRecognizedAfterRoutesChange(t *testing.T) {
	for _, legacy := range []bool{false, true} {
		charge, keys := &counter{}, newMiddleware(t, rand.Text())
		first := keys.Wrap(charge)
		if legacy {
			first = legacyrequest.Wrap(t, keys, charge)
		}
		for i, h := range []http.Handler{
			routed("POST /shops/{id}/charges", first),
			routed("POST /shops/{shop}/charges", keys.Wrap(charge)),
			routed("/shops/", http.StripPrefix("/shops", routed("/{shop}/charges", keys.Wrap(charge)))),
			keys.Wrap(routed("POST /shops/{shop}/charges", charge)),
		} {
			status, replayed := send(h, "/shops/7/charges", "text/plain", "USD 5")
			require.Equal(t, []any{200, i > 0}, []any{status, replayed == "true"}, i)
		}
		require.EqualValues(t, 1, charge.runs.Load())
	}
}

// Bodies are compared in canonical form, even if an outer handler has already parsed them.
func TestEquivalentBodiesHaveSameFingerprint(t *testing.T) {
	t.Parallel()
	form := func(boundary, amount string) (contentType, body string) {
		var b bytes.Buffer
		w := multipart.NewWriter(&b)
		require.NoError(t, w.SetBoundary(boundary))
		require.NoError(t, w.WriteField("amount", amount))
		file, err := w.CreateFormFile("receipt", "r.txt")
		require.NoError(t, err)
		_, err = io.WriteString(file, "for "+amount)
		require.NoError(t, err)
		require.NoError(t, w.Close())
		return w.FormDataContentType(), b.String()
	}
	const encoded = "application/x-www-form-urlencoded"
	parts, first := form("one", "5")
	otherParts, again := form("two", "5")
	moreParts, other := form("one", "6")
	for name, c := range map[string][3][2]string{
		"form":      {{encoded, "amount=5&to=bob"}, {encoded, "to=bob&amount=%35"}, {encoded, "amount=6&to=bob"}},
		"multipart": {{parts, first}, {otherParts, again}, {moreParts, other}},
		"JSON":      {{"application/json", `{"amount":5, "to":"bob"}`}, {"application/json; charset=utf-8", `{"to":"b\u006fb","amount":5}`}, {"application/json", `{"amount":6,"to":"bob"}`}},
		"fractions": {{"application/json", `0.12345678901234567891`}, {"application/json", ` 0.12345678901234567891`}, {"application/json", `0.12345678901234567892`}},
		"text":      {{"text/plain", "5"}, {"text/plain", "5"}, {"text/plain", "5 "}},
		"type":      {{"text/plain", "5"}, {"text/plain", "5"}, {"text/csv", "5"}},
	} {
		charge := &counter{}
		plain := newMiddleware(t, "content "+name).Wrap(charge)
		parsing := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_ = r.FormValue("amount")
			plain.ServeHTTP(w, r)
		})
		unsized := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.ContentLength = -1 // simulate a chunked body
			parsing.ServeHTTP(w, r)
		})
		const reused = "IDEMPOTENCY_KEY_REUSED refused"
		for i, want := range []string{"", "true", reused, "true", "true", reused, "true", "true", reused} {
			h := []http.Handler{plain, parsing, unsized}[i/3]
			_, what := send(h, "/charges", c[i%3][0], c[i%3][1])
			require.Equal(t, want, what, "%s %d", name, i)
		}
		require.EqualValues(t, 1, charge.runs.Load(), name)
	}
}

// If an outer handler has consumed the body, the middleware cannot compute a fingerprint, so it
// rejects the request.
func TestConsumedBodyIsRejected(t *testing.T) {
	charge := &counter{}
	h := newMiddleware(t, "consumed").Wrap(charge)
	status, what := send(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		h.ServeHTTP(w, r)
	}), "/charges", "text/plain", "USD 5")
	require.Equal(t, []any{500, "BODY_CONSUMED refused"}, []any{status, what})
	require.Zero(t, charge.runs.Load())
}

func TestNewRequestIsStoredOnlyUnderItsCurrentKey(t *testing.T) {
	charge, keys := &counter{}, newMiddleware(t, rand.Text())
	longPath := "/" + strings.Repeat("x", 5000) // too long for a legacy key
	send(keys.Wrap(charge), longPath, "text/plain", "USD 5")
	for _, path := range []string{"/charges", "/refunds"} {
		send(routed("POST /{kind}", keys.Wrap(charge)), path, "text/plain", "USD 5")
	}
	require.EqualValues(t, 3, charge.runs.Load())
	var stored []string
	for m, err := range keys.Client.Inbox().Messages(t.Context(), keys.Service, client.MessageCompleted, 0) {
		require.NoError(t, err)
		stored = append(stored, m.Key)
	}
	require.Len(t, stored, 3)
	require.Subset(t, stored, []string{"request 5:alice,4:POST,8:/charges,1:k,", "request 5:alice,4:POST,8:/refunds,1:k,"})
}

// beginFirstReleaseRequest starts a request to /charges as 0.1.0 did, without a reference.
func beginFirstReleaseRequest(t *testing.T, keys idempotent.Middleware) *client.Grant {
	content := sha256.Sum256([]byte("8:/charges,0:,5:USD 5,"))
	m := client.Message{Key: "5:alice,4:POST,12:POST /{kind},1:k,", Fingerprint: content[:]}
	grant, _, err := keys.Client.Consumer(keys.Service, client.WithExternal(0)).Begin(t.Context(), m)
	require.NoError(t, err)
	return grant
}

func TestRequestOfFirstReleaseIsReplayed(t *testing.T) {
	charge, keys := &counter{}, newMiddleware(t, rand.Text())
	keys.Wait = -1
	h := routed("POST /{kind}", keys.Wrap(charge))
	grant := beginFirstReleaseRequest(t, keys)
	expect := func(path, body, want string) {
		t.Helper()
		_, got := send(h, path, "text/plain", body)
		require.Regexp(t, "^"+want, got)
	}
	expect("/charges", "USD 5", "IN_PROGRESS")
	_, err := grant.Complete(t.Context(), nil, client.RecordResult([]byte("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nold")))
	require.NoError(t, err)
	expect("/charges", "USD 6", "IDEMPOTENCY_KEY_REUSED") // It must not take the key from the real retry.
	expect("/charges", "USD 5", "true")
	expect("/refunds", "USD 5", "IDEMPOTENCY_KEY_REUSED") // The record cannot tell another path from another body.
	require.Zero(t, charge.runs.Load())
}

func TestUnfinishedRequestOfFirstReleaseKeepsItsDownstreamKey(t *testing.T) {
	keys := newMiddleware(t, rand.Text())
	grant := beginFirstReleaseRequest(t, keys)
	require.NoError(t, grant.Abandon(t.Context(), client.NotSent(io.EOF)))
	var ranWith []string
	h := keys.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		ranWith = append(ranWith, idempotent.Key(r.Context()))
	}))
	for range 2 {
		send(routed("POST /{kind}", h), "/charges", "text/plain", "USD 5")
	}
	require.Equal(t, []string{grant.IdempotencyKey()}, ranWith)
}

func TestLegacyRecordOfAnotherPathDoesNotHideARequest(t *testing.T) {
	charge, keys := &counter{}, newMiddleware(t, rand.Text())
	h := routed("POST /{kind}", keys.Wrap(charge))
	send(h, "/refunds", "text/plain", "USD 5")
	beginFirstReleaseRequest(t, keys)
	_, replayed := send(h, "/refunds", "text/plain", "USD 5")
	require.Equal(t, "true", replayed)
}

// The reference to a request's legacy key is stored as a message result, so it may expire before
// the message key does.
func TestRequestIsNotRerunAfterLegacyReferenceExpires(t *testing.T) {
	t.Parallel()
	const service = "forgetful"
	failing := &counter{}
	keys := newMiddleware(t, service)
	refuseOnce := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		failing.ServeHTTP(w, r)
		if failing.runs.Load() == 1 {
			idempotent.NothingDone(r.Context())
		}
	})
	send(routed("POST /{kind}", legacyrequest.Wrap(t, keys, refuseOnce)), "/charges", "text/plain", "USD 5")
	h, inbox := keys.Wrap(refuseOnce), keys.Client.Inbox()
	_, err := inbox.DeclareConsumer(t.Context(), service, client.Spans{Retention: time.Hour, ResultRetention: time.Millisecond})
	require.NoError(t, err)
	awaitExpired := func(want int) {
		require.Eventually(t, func() bool {
			n := 0
			for m, err := range inbox.Messages(t.Context(), service, client.MessageCompleted, 0) {
				if err == nil && m.ResultGone {
					n++
				}
			}
			return n == want
		}, time.Minute, 10*time.Millisecond)
	}
	for i, want := range []string{"", "ANSWER_GONE applied"} {
		awaitExpired(i + 1)
		_, what := send(routed("POST /{kind}", h), "/charges", "text/plain", "USD 5")
		require.Equal(t, want, what, i)
	}
	_, what := send(routed("POST /{renamed}", h), "/charges", "text/plain", "USD 5")
	require.Equal(t, "ANSWER_GONE unknown", what)
	require.EqualValues(t, 2, failing.runs.Load(), "the first run called NothingDone")
}
