package routers

import (
	"cmp"
	"context"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

func TestMain(m *testing.M) {
	gin.SetMode(gin.ReleaseMode)
	gin.DefaultErrorWriter = io.Discard
	os.Exit(clustertest.Main(m))
}

func TestGuideShowsATestedMounting(t *testing.T) {
	doctest.Excerpts(t, "docs/messages/frameworks.md", "examples/routers/routers.go")
}

// retryResult is what a retry of a request gets.
type retryResult int

const (
	replayed retryResult = iota
	uncertain
	servedAgain
)

type request struct {
	method, outcome, user, password string
	status                          int // 0 if it depends on the router
	retry                           retryResult
	runs                            int64 // of the handler, after the request and two retries
	timeout                         time.Duration
}

// All requests have the same key, so those for "paid" also show that callers are kept apart.
var requests = []request{
	{outcome: "paid", password: "before", status: 401, retry: servedAgain},
	{outcome: "paid", status: 201, retry: replayed, runs: 1},
	{outcome: "paid", password: "after", status: 401, retry: servedAgain},
	{outcome: "paid", user: "bob", status: 201, retry: replayed, runs: 1},
	{outcome: "paid", method: "GET", status: 201, retry: servedAgain, runs: 3},
	{outcome: "empty", status: 204, retry: replayed, runs: 1},
	{outcome: "null", status: 204, retry: replayed, runs: 1},
	{outcome: "empty-write", status: 204, retry: replayed, runs: 1},
	{outcome: "declined", status: 402, retry: replayed, runs: 1},
	{outcome: "limited", status: 429, retry: uncertain, runs: 1},
	{outcome: "failed", status: 500, retry: uncertain, runs: 1},
	{outcome: "unavailable", status: 503, retry: servedAgain, runs: 3},
	{outcome: "panic", retry: uncertain, runs: 1},
	{outcome: "truncated", retry: uncertain, runs: 1},
	{outcome: "slow", timeout: 10 * time.Millisecond, retry: uncertain, runs: 1},
	{outcome: "late", timeout: 10 * time.Millisecond, status: 201, retry: replayed, runs: 1},
	{outcome: "stream", method: "GET", status: 200, retry: servedAgain, runs: 3},
	{outcome: "silent", status: 200, retry: replayed, runs: 1},
}

// unknownRoute is stored unless the middleware is mounted where it can see that no route matches.
func unknownRoute(router string) request {
	if slices.Contains([]string{"gin", "echo", "echo4"}, router) {
		return request{status: 404, retry: servedAgain}
	}
	return request{status: 404, retry: replayed}
}

// response is the zero value if the server closed the connection, as net/http does after a panic.
type response struct {
	status int
	header http.Header
	body   string
}

func (r request) send(t *testing.T, handler http.Handler, logs io.Writer) response {
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(logs, "", 0)
	server.Start()
	defer server.Close()
	sent, err := http.NewRequest(cmp.Or(r.method, "POST"), server.URL+"/charges/"+r.outcome, strings.NewReader("USD 100"))
	require.NoError(t, err)
	user := cmp.Or(r.user, "ada")
	sent.SetBasicAuth(user, cmp.Or(r.password, passwords[user]))
	sent.Header.Set("Idempotency-Key", "order-9527")
	got, err := server.Client().Do(sent)
	if err != nil {
		return response{}
	}
	defer got.Body.Close()
	body, err := io.ReadAll(got.Body)
	require.NoError(t, err)
	got.Header.Del("Date")
	return response{got.StatusCode, got.Header, string(body)}
}

func (r request) check(t *testing.T, control, protected http.Handler) {
	var logs lockedbuffer.Buffer
	want := r.send(t, control, io.Discard)
	require.Equal(t, cmp.Or(r.status, want.status), want.status)
	require.Equal(t, want, r.send(t, protected, &logs))
	if r.retry == replayed {
		want.header.Set("Idempotent-Replayed", "true")
	}
	for range 2 {
		if got := r.send(t, protected, &logs); r.retry == uncertain {
			require.Equal(t, http.StatusConflict, got.status)
			require.Contains(t, got.body, "UNCERTAIN")
		} else {
			require.Equal(t, want, got)
		}
	}
	require.NotRegexp(t, "whole router|deadline", logs.String())
}

type noMiddleware struct{}

func (noMiddleware) Wrap(next http.Handler) http.Handler { return next }

func TestMountings(t *testing.T) {
	cluster := clustertest.Start(t, localcluster.Config{Nodes: 1})
	c, err := client.Open(t.Context(), client.WithEndpoints(cluster.Endpoints()...))
	require.NoError(t, err)
	defer c.Close(context.Background())
	t.Run("adapters", func(t *testing.T) { testAdaptersOnCluster(t, c) })
	keys := idempotent.Middleware{Client: c, Principal: userOf, Lease: 5 * time.Minute}
	for name, mount := range mountings {
		keys.Service = name
		t.Run(name+"/rate limit", func(t *testing.T) { testRateLimit(t, mount(&shop{}, keys, time.Hour)) })
		for _, r := range append(slices.Clone(requests), unknownRoute(name)) {
			t.Run(name+"/"+r.outcome, func(t *testing.T) {
				s, timeout := &shop{}, cmp.Or(r.timeout, time.Hour)
				r.check(t, mount(&shop{}, noMiddleware{}, timeout), mount(s, keys, timeout))
				require.Equal(t, r.runs, s.runs.Load())
			})
		}
	}
	keys.Service = "adapter"
	t.Run("echo.WrapMiddleware", func(t *testing.T) { testEchoAdapter(t, keys) })
}

// Behind the middleware, the limiter's 429 would make the request uncertain.
func testRateLimit(t *testing.T, handler http.Handler) {
	defer func(usual *rate.Limiter) { limiter = usual }(limiter)
	limiter = rate.NewLimiter(0, 0)
	request{outcome: "paid", status: 429, retry: servedAgain}.check(t, handler, handler)
}

// With the mounting that the guide advises against, errors still reach the caller.
func testEchoAdapter(t *testing.T, keys wrapper) {
	mount := func(keys wrapper) http.Handler {
		e := echo.New()
		e.Use(echo.WrapMiddleware(keys.Wrap))
		e.POST("/charges/:outcome", new(shop).serveEcho)
		return e
	}
	control, protected := mount(noMiddleware{}), mount(keys)
	var logs lockedbuffer.Buffer
	declined := request{outcome: "declined"}
	require.Equal(t, declined.send(t, control, io.Discard), declined.send(t, protected, &logs))
	require.Contains(t, logs.String(), "wrap the whole router")
	request{outcome: "failed", status: 500, retry: uncertain}.check(t, control, protected)
	request{outcome: "paid", status: 201, retry: replayed}.check(t, control, protected)
}
