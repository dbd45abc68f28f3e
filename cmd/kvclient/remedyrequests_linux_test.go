package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/legacyrequest"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// webService sends requests through the middleware.
type webService struct {
	idempotent.Middleware
	t          *testing.T
	log        *lockedbuffer.Buffer
	legacyKeys bool
}

// startOrders starts a node with authentication and the shipped settings, but the smallest memory
// quota. The principal is long, so that a few hundred requests fill that quota.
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
	s.shell(`kvclient auth enable --save-token root.token; export KVCLIENT_TOKEN_FILE=root.token
		kvclient role set oncall --operate --write-messages orders
		kvclient user set anna oncall; kvclient token create anna --save-token anna`)
	s.env = []string{"KVCLIENT_TOKEN_FILE=" + s.path("anna"), "KVCLIENT_TIMEOUT=1m"}
	token, err := os.ReadFile(s.path("root.token"))
	require.NoError(s.t, err)
	c, err := client.Open(s.t.Context(), client.WithEndpoints(s.endpoints...),
		client.WithToken(strings.TrimSpace(string(token))), client.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, c.Close(context.Background())) })
	return webService{t: s.t, log: new(lockedbuffer.Buffer), Middleware: idempotent.Middleware{
		Client: c, Service: "orders", Refusals: []int{429}, Lease: 5 * time.Minute,
		Principal: func(*http.Request) string { return strings.Repeat("ada", 400) }}}
}

func (w webService) serve(key string, handler http.HandlerFunc) *httptest.ResponseRecorder {
	ctx := context.WithValue(context.Background(), http.ServerContextKey, &http.Server{ErrorLog: log.New(w.log, "", 0)})
	r, response := httptest.NewRequestWithContext(ctx, http.MethodPost, "/charges", nil), httptest.NewRecorder()
	r.Header.Set("Idempotency-Key", key)
	wrapped := w.Wrap(handler)
	if w.legacyKeys {
		wrapped = legacyrequest.Wrap(w.t, w.Middleware, handler)
	}
	wrapped.ServeHTTP(response, r)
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

// run is like post, and requires the handler's status.
func (w webService) run(t *testing.T, key string, status int) {
	t.Helper()
	response := w.post(key, status)
	require.Equal(t, status, response.Code, response.Body.String())
}

// fill sends requests that are refused, until the inbox is full for this service only.
func (w webService) fill(t *testing.T) {
	for i := 0; ; i++ {
		require.Less(t, i, 1000)
		status := []int{429, 503}[i%2]
		response := w.post(fmt.Sprint("k", i), status)
		if strings.Contains(response.Body.String(), "INBOX_FULL") {
			break
		}
		require.Empty(t, response.Body.String())
		require.Equal(t, status, response.Code)
	}
	require.Contains(t, w.log.String(), "inbox_memory_bytes")
	w.Service = "another-service"
	w.run(t, "unaffected", 201)
}

func (s *site) runAsOperator(page, marker, from, to string) {
	s.runPage(page, marker, from, to, "kvclient ", "kvclient --token-file anna ")
}

// failAndResolve needs a short lease, because resolving waits for its end. On a busy machine, the
// lease can expire before the handler starts, so the request is repeated.
func (s *site) failAndResolve(orders webService, key string) {
	orders.Lease = 3 * time.Second
	s.eventually(func(t *assert.CollectT) { require.Contains(t, orders.post(key, 500).Body.String(), "UNCERTAIN") })
	s.shell("kvclient --token-file anna inbox list orders --key-list > keys")
	s.works("inbox resolve orders --keys-from @keys --not-applied --dry-run") // waits for the lease
	s.works("inbox resolve orders --keys-from @keys --not-applied")
}

func remedyAbandonedRequests(t *testing.T, s *site) {
	orders := s.startOrders()
	s.failAndResolve(orders, "resolved")
	orders.run(t, "paid", 201)
	orders.run(t, "failed", 500)
	orders.fill(t)
	s.eventually(func(t *assert.CollectT) {
		status := s.try("status")
		require.Contains(t, status.stdout+status.stderr, `at 87%, consumer "orders" has used its share`)
	})
	require.Regexp(t, `^0 closed`, s.works("inbox close-requests orders --older-than 24h"))
	require.Regexp(t, `^\d{3} would be closed`, s.works("inbox close-requests orders --older-than 0s --dry-run"))
	require.Contains(t, orders.post("new-key", 201).Body.String(), "INBOX_FULL")

	s.runAsOperator(runbookPage, "close-requests", "24h", "0s")
	orders.run(t, "new-key", 201)
	s.runAsOperator(runbookPage, "close-unverified", "24h", "0s")
	require.Empty(t, s.works("inbox list orders --state released --key-list"))
	for _, key := range []string{"k0", "k1", "resolved"} {
		response := orders.post(key, 201)
		require.Equal(t, http.StatusGone, response.Code)
		require.Equal(t, closedText, response.Body.String())
	}
	require.Equal(t, 201, orders.post("paid", 202).Code)
	require.Contains(t, orders.post("failed", 201).Body.String(), "UNCERTAIN")
}

func TestRequestRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"full share": remedyAbandonedRequests,
		"selection": func(t *testing.T, s *site) {
			orders := s.startOrders()
			testFindByIdempotencyKey(t, s, orders)
			testCloseRequestsGuards(t, s, orders)
			testCloseRequestsRacesWithRetries(t, orders)
			testCloseRequestsSkipsRerunnableFailures(t, s, orders)
		},
	})
}

// variants returns a service for each form of message key: current, legacy and two for webhooks.
func (w webService) variants(id string) []webService {
	legacy, webhook := w, w
	legacy.legacyKeys, legacy.Principal = true, func(*http.Request) string { return "bob" }
	webhook.KeyFunc = func(*http.Request, []byte) (string, error) { return id, nil }
	anonymous := webhook
	anonymous.Principal = func(*http.Request) string { return idempotent.Anonymous }
	return []webService{w, legacy, webhook, anonymous}
}

func testFindByIdempotencyKey(t *testing.T, s *site, orders webService) {
	for _, key := range []string{"order-9528", "order-95280", "reorder-9528"} {
		for _, w := range orders.variants(key) {
			w.run(t, key, 500)
		}
	}
	get := s.try("inbox get orders order-1 --timeout 1m")
	require.Equal(t, exitNotFound, get.code)
	require.Contains(t, get.stderr, "--idempotency-key")
	s.runAsOperator("docs/messages/cluster-middleware.md", "find-request", "-o table", "--key-list | wc -l | grep -x 4")
	require.Contains(t, s.works(`inbox list orders --idempotency-key "order-9528"`), "order-9528")
	require.Contains(t, s.try("inbox list orders --idempotency-key order-1").stderr, "only state uncertain was searched")
	require.Equal(t, exitUsage, s.try("inbox list orders --idempotency-key=").code)
	require.Equal(t, exitUsage, s.try("inbox list orders --idempotency-key k --limit 1").code)
}

func testCloseRequestsGuards(t *testing.T, s *site, orders webService) {
	for _, w := range orders.variants("refused") {
		w.run(t, "refused", 429)
	}
	require.Equal(t, exitUsage, s.try("inbox close-requests orders").code)
	s.works("inbox consumer orders --result-retention 1h")
	const command = "inbox close-requests orders --older-than 0s --timeout 1m"
	remedy := regexp.MustCompile(`first run 'kvclient (.*)'`).FindStringSubmatch(s.try(command).stderr)
	require.NotNil(t, remedy)
	s.works(remedy[1])
	require.JSONEq(t, `{"closed":2,"skipped":2,"unverified":0,"dry_run":false}`, s.works(command+" -o json"))
	for i, w := range orders.variants("refused") {
		require.Equal(t, []int{410, 410, 201, 201}[i], w.post("refused", 201).Code)
	}
}

func testCloseRequestsRacesWithRetries(t *testing.T, orders webService) {
	for _, key := range []string{"finished", "uncertain", "running"} {
		orders.run(t, key, 429)
	}
	var listed []client.BatchItem
	for m, err := range orders.Client.Inbox().FindMessages(t.Context(), "orders", client.MessageReleased, client.InboxFilter{}) {
		require.NoError(t, err)
		listed = append(listed, client.BatchItem{Message: client.Message{Key: m.Key, Fingerprint: m.Fingerprint}})
	}
	orders.run(t, "finished", 201)
	orders.run(t, "uncertain", 500)
	var closer requestCloser
	response := orders.serve("running", func(w http.ResponseWriter, _ *http.Request) {
		assert.NoError(t, closer.closeBatch(t.Context(), orders.Client.Consumer("orders"), listed))
		w.WriteHeader(201)
	})
	require.Equal(t, 201, response.Code)
	require.Equal(t, requestCloser{skipped: 3}, closer)
}

func testCloseRequestsSkipsRerunnableFailures(t *testing.T, s *site, orders webService) {
	orders.Rerunnable = true
	orders.run(t, "only-refused", 429)
	orders.run(t, "failed", 500)
	orders.run(t, "failed-then-refused", 500)
	orders.run(t, "failed-then-refused", 429)
	closing := s.try("inbox close-requests orders --older-than 0s")
	require.Equal(t, "1 closed, 2 skipped\n", closing.stdout)
	require.Contains(t, closing.stderr, "--include-unverified")
	orders.run(t, "failed", 201)
	orders.run(t, "failed-then-refused", 201)
}
