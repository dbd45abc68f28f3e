package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const inboxRunbook = "docs/operations/inbox.md"

// webService sends requests through the middleware.
type webService struct{ idempotent.Middleware }

// startOrders starts a node with the shipped settings, but the smallest memory quota. The principal
// is long, so that a few hundred requests fill that quota.
func (s *site) startOrders() webService {
	var flags string
	_, shipped, _ := strings.Cut(doctest.Read(s.t, "deploy/kvnode.yaml"), "\nsetting:")
	for _, m := range regexp.MustCompile(`(?m)^  (\w+): (\d+)`).FindAllStringSubmatch(shipped, -1) {
		if m[1] == "inbox_memory_bytes" {
			m[2] = "1MiB"
		}
		flags += fmt.Sprintf(" --setting=%s=%s", m[1], m[2])
	}
	s.cluster(1, flags)
	c, err := client.Open(s.t.Context(), client.WithEndpoints(s.endpoints...), client.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, c.Close(context.Background())) })
	return webService{idempotent.Middleware{Client: c, Service: "orders", Refusals: []int{429}, StrictRefusals: true,
		NoOlderProcess: true, Principal: func(*http.Request) string { return strings.Repeat("ada", 400) }}}
}

func (w webService) serve(key string, handler http.HandlerFunc) *httptest.ResponseRecorder {
	ctx := context.WithValue(context.Background(), http.ServerContextKey, &http.Server{ErrorLog: log.New(io.Discard, "", 0)})
	r, response := httptest.NewRequestWithContext(ctx, http.MethodPost, "/charges", nil), httptest.NewRecorder()
	r.Header.Set("Idempotency-Key", key)
	w.Wrap(handler).ServeHTTP(response, r)
	return response
}

// post sends a request whose handler, if it runs, responds with the status.
func (w webService) post(key string, status int) *httptest.ResponseRecorder {
	return w.serve(key, func(w http.ResponseWriter, r *http.Request) {
		if status == http.StatusServiceUnavailable {
			idempotent.NothingDone(r.Context())
		}
		w.WriteHeader(status)
	})
}

// fill sends requests that get the statuses in turn, until the inbox is full for this service only.
func (w webService) fill(t *testing.T, statuses ...int) {
	for i := 0; !strings.Contains(w.post(fmt.Sprint("k", i), statuses[i%len(statuses)]).Body.String(), "INBOX_FULL"); i++ {
		require.Less(t, i, 1000)
	}
	w.Service = "another-service"
	require.Equal(t, 201, w.post("unaffected", 201).Code)
}

func (s *site) closeRequests(orders webService) {
	require.Contains(s.t, orders.post("new-key", 201).Body.String(), "INBOX_FULL")
	s.runPage(inboxRunbook, "close-requests", "24h", "0s")
	require.Empty(s.t, s.works("inbox list orders --state released --key-list"))
	require.Equal(s.t, 201, orders.post("new-key", 201).Code)
	for _, key := range []string{"k0", "k1"} {
		response := orders.post(key, 201)
		require.Equal(s.t, http.StatusGone, response.Code)
		require.Equal(s.t, closedText, response.Body.String())
	}
}

func TestRequestRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"refusals": func(t *testing.T, s *site) {
			orders := s.startOrders()
			orders.post("paid", 201)
			orders.post("failed", 500)
			orders.fill(t, 429, 503)
			require.Regexp(t, `^0 closed`, s.works("inbox close-requests orders --older-than 24h"))
			require.Regexp(t, `^\d{3} would be closed`, s.works("inbox close-requests orders --older-than 0s --dry-run"))
			s.closeRequests(orders)
			require.Equal(t, 201, orders.post("paid", 202).Code)
			require.Contains(t, orders.post("failed", 201).Body.String(), "UNCERTAIN")
		},
		"failures": func(t *testing.T, s *site) {
			orders := s.startOrders()
			orders.Lease = 3 * time.Second
			orders.fill(t, 500)
			s.shell("kvclient inbox list orders --key-list > keys")
			s.works("inbox resolve orders --keys-from @keys --not-applied --dry-run") // waits for the leases
			s.works("inbox resolve orders --keys-from @keys --not-applied")
			s.closeRequests(orders)
		},
		"selection": func(t *testing.T, s *site) {
			orders := s.startOrders()
			testFindByIdempotencyKey(t, s, orders)
			testCloseRequestsGuards(t, s, orders)
			testCloseRequestsRacesWithRetries(t, orders)
		},
	})
}

// variants returns a service for each form of message key: current, legacy and two for webhooks.
func (w webService) variants(id string) []webService {
	legacy, webhook := w, w
	legacy.NoOlderProcess, legacy.Principal = false, func(*http.Request) string { return "bob" }
	webhook.KeyFunc = func(*http.Request, []byte) (string, error) { return id, nil }
	anonymous := webhook
	anonymous.Principal = func(*http.Request) string { return "" }
	return []webService{w, legacy, webhook, anonymous}
}

func testFindByIdempotencyKey(t *testing.T, s *site, orders webService) {
	for _, key := range []string{"order-9527", "order-95270", "reorder-9527"} {
		for _, w := range orders.variants(key) {
			w.post(key, 500)
		}
	}
	get := s.try("inbox get orders order-1 --timeout 1m")
	require.Equal(t, exitNotFound, get.code)
	require.Contains(t, get.stderr, "--idempotency-key")
	s.runPage("docs/messages/middleware.md", "find-request", "-o table", "--key-list | wc -l | grep -x 4")
	require.Equal(t, exitUsage, s.try("inbox list orders --idempotency-key=").code)
	require.Equal(t, exitUsage, s.try("inbox list orders --idempotency-key k --limit 1").code)
}

func testCloseRequestsGuards(t *testing.T, s *site, orders webService) {
	for _, w := range orders.variants("refused") {
		w.post("refused", 429)
	}
	require.Equal(t, exitUsage, s.try("inbox close-requests orders").code)
	s.works("inbox consumer orders --result-retention 1h")
	const command = "inbox close-requests orders --older-than 0s --timeout 1m"
	remedy := regexp.MustCompile(`first run 'kvclient (.*)'`).FindStringSubmatch(s.try(command).stderr)
	require.NotNil(t, remedy)
	s.works(remedy[1])
	require.JSONEq(t, `{"closed":2,"skipped":2,"dry_run":false}`, s.works(command+" -o json"))
	for i, w := range orders.variants("refused") {
		require.Equal(t, []int{410, 410, 201, 201}[i], w.post("refused", 201).Code)
	}
}

func testCloseRequestsRacesWithRetries(t *testing.T, orders webService) {
	for _, key := range []string{"finished", "uncertain", "running"} {
		orders.post(key, 429)
	}
	var listed []client.BatchItem
	for m, err := range orders.Client.Inbox().FindMessages(t.Context(), "orders", client.MessageReleased, client.InboxFilter{}) {
		require.NoError(t, err)
		listed = append(listed, client.BatchItem{Message: client.Message{Key: m.Key, Fingerprint: m.Fingerprint}})
	}
	orders.post("finished", 201)
	orders.post("uncertain", 500)
	var closer requestCloser
	response := orders.serve("running", func(w http.ResponseWriter, _ *http.Request) {
		assert.NoError(t, closer.closeBatch(t.Context(), orders.Client.Consumer("orders"), listed))
		w.WriteHeader(201)
	})
	require.Equal(t, 201, response.Code)
	require.Equal(t, requestCloser{skipped: 3}, closer)
}
