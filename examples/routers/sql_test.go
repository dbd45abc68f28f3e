package routers

import (
	"cmp"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v5"
	echomiddleware "github.com/labstack/echo/v5/middleware"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

type sqlRequest struct {
	request
	rows     int           // committed after the request and two retries
	routers  string        // to which the row applies, if not to all
	replaced bool          // whether the caller gets an error in place of the handler's response
	deadline time.Duration // the middleware's own Timeout
}

const brief = 50 * time.Millisecond

// The handler inserts a row before it does anything else.
var sqlRequests = []sqlRequest{
	{request: request{outcome: "paid", password: "before", status: 401, retry: servedAgain}},
	{request: request{outcome: "paid", status: 201, retry: replayed, runs: 1}, rows: 1},
	{request: request{outcome: "paid", password: "after", status: 401, retry: servedAgain}},
	{request: request{outcome: "paid", user: "bob", status: 201, retry: replayed, runs: 1}, rows: 1},
	{request: request{outcome: "paid", method: "GET", status: 201, retry: servedAgain, runs: 3}},
	{request: request{outcome: "stream", method: "GET", status: 200, retry: servedAgain, runs: 3}},
	{request: request{outcome: "empty", status: 204, retry: replayed, runs: 1}, rows: 1},
	{request: request{outcome: "null", status: 204, retry: replayed, runs: 1}, rows: 1},
	{request: request{outcome: "empty-write", status: 204, retry: replayed, runs: 1}, rows: 1},
	{request: request{outcome: "finally-declined", status: 402, retry: replayed, runs: 1}, rows: 1},
	{request: request{status: 404, retry: servedAgain}},
	{request: rolledBack("declined", 402)},
	{request: rolledBack("limited", 429)},
	{request: rolledBack("failed", 500)},
	{request: rolledBack("unavailable", 503)},
	{request: rolledBack("panic", 0)},
	{request: rolledBack("truncated", 0), routers: "standard"},
	{request: rolledBack("truncated", 500), routers: "chi echo gin", replaced: true},
	{request: rolledBack("abort", 500), routers: "gin", replaced: true}, // Its recovery writes no status.
	{request: rolledBack("short", 500), replaced: true},
	{request: rolledBack("hijack", 500), replaced: true},
	{request: rolledBack("slow", 503), deadline: brief, replaced: true},
	{request: rolledBack("late", 503), deadline: brief, replaced: true},
	{request: request{outcome: "slow", timeout: brief, retry: servedAgain, runs: 3}},
	{request: request{outcome: "commit-and-fail", status: 500, retry: uncertain, runs: 1}, rows: 1},

	// Gin turns silence into a 200 before the middleware sees it.
	{request: rolledBack("silent", 500), routers: "standard chi echo", replaced: true},
	{request: request{outcome: "silent", status: 200, retry: replayed, runs: 1}, routers: "gin", rows: 1},

	// The deadline middleware of net/http and chi adds a 504 to a late success.
	{request: request{outcome: "late", timeout: brief, status: 500, retry: servedAgain, runs: 3},
		routers: "standard chi", replaced: true},
	{request: request{outcome: "late", timeout: brief, status: 201, retry: replayed, runs: 1},
		routers: "echo gin", rows: 1},
}

func rolledBack(outcome string, status int) request {
	return request{outcome: outcome, status: status, retry: servedAgain, runs: 3}
}

func TestSQLMountings(t *testing.T) { testSQLMountings(t, newDatabase) }

func TestSQLMountingsThroughJoin(t *testing.T) {
	testSQLMountings(t, newJoinedDatabase)
	t.Run("standard/pgx", func(t *testing.T) { testSQLRequests(t, newPgxDatabase(t), "standard", sqlinbox.Postgres) })
}

func testSQLMountings(t *testing.T, open func(*testing.T, sqlinbox.Dialect) database) {
	run := func(router string, dialect sqlinbox.Dialect) {
		t.Run(router+"/"+string(dialect), func(t *testing.T) { testSQLRequests(t, open(t, dialect), router, dialect) })
	}
	for router := range mountings {
		run(router, sqlinbox.SQLite)
	}
	run("standard", sqlinbox.Postgres)
	run("standard", sqlinbox.MySQL)
}

func testSQLRequests(t *testing.T, d database, router string, dialect sqlinbox.Dialect) {
	mount := mountings[router]
	t.Run("rate limit", func(t *testing.T) { testRateLimit(t, mount(&shop{}, d.keys, time.Hour)) })
	t.Run("commit", func(t *testing.T) { testSuccessAfterRawCommit(t, d, router, dialect) })
	for _, r := range sqlRequests {
		if r.routers == "" || strings.Contains(r.routers, frameworkOf(router)) {
			t.Run(r.outcome, func(t *testing.T) { r.checkMounting(t, d, mount) })
		}
	}
}

// frameworkOf maps mountings such as "echo4" and "two-echos" to "echo".
func frameworkOf(mounting string) string {
	return strings.TrimRight(strings.TrimPrefix(mounting, "two-"), "s4")
}

func (r sqlRequest) checkMounting(t *testing.T, d database, mount func(*shop, wrapper, time.Duration) http.Handler) {
	s, timeout, before := &shop{joined: d.joined}, cmp.Or(r.timeout, time.Hour), d.charges(t)
	d.keys.Timeout = r.deadline
	if protected := mount(s, d.keys, timeout); r.replaced {
		for range 3 {
			require.Equal(t, r.status, r.send(t, protected, io.Discard).status)
		}
	} else {
		r.check(t, mount(&shop{}, noMiddleware{}, timeout), protected)
	}
	require.Equal(t, r.runs, s.runs.Load(), "runs")
	require.Equal(t, r.rows, d.charges(t)-before, "rows")
}

func testSuccessAfterRawCommit(t *testing.T, d database, router string, dialect sqlinbox.Dialect) {
	s, before, first := &shop{joined: d.joined}, d.charges(t), http.StatusCreated
	if dialect == sqlinbox.SQLite { // It rejects the middleware's own COMMIT.
		first = http.StatusServiceUnavailable
	}
	handler := mountings[router](s, d.keys, time.Hour)
	for _, status := range []int{first, http.StatusCreated, http.StatusCreated} {
		require.Equal(t, status, request{outcome: "commit"}.send(t, handler, io.Discard).status)
	}
	require.EqualValues(t, 1, s.runs.Load())
	require.Equal(t, before+1, d.charges(t))
}

func TestUncertainSQLRequestCanBeResolved(t *testing.T) {
	d, s := newDatabase(t, sqlinbox.SQLite), &shop{}
	handler := mountings["standard"](s, d.keys, time.Hour)
	send := func() int { return request{outcome: "commit-and-fail"}.send(t, handler, io.Discard).status }
	send()
	var key string
	require.NoError(t, d.db.QueryRow("SELECT message_key FROM kvonce_inbox_messages WHERE state = 'pending'").Scan(&key))
	require.Regexp(t, "ada.*POST.*/charges/commit-and-fail.*order-9527", key)

	require.NoError(t, d.keys.Inbox.ResolveNotApplied(t.Context(), key))
	send()
	require.Equal(t, http.StatusConflict, send())
	require.NoError(t, d.keys.Inbox.ResolveApplied(t.Context(), key, []byte("null")))
	require.Equal(t, http.StatusGone, send())
	require.EqualValues(t, 2, s.runs.Load())
}

// wrongMountings are those that the guide advises against.
var wrongMountings = map[string]func(*shop, wrapper) http.Handler{
	"echo.WrapMiddleware": func(s *shop, keys wrapper) http.Handler {
		e := echo.New()
		e.Use(echomiddleware.Recover(), echo.WrapMiddleware(keys.Wrap))
		e.POST("/charges/:outcome", s.serveEcho)
		return e
	},
	"gin adapter": func(s *shop, keys wrapper) http.Handler {
		g := gin.New()
		g.Use(gin.Recovery(), writeErrors, gin.BasicAuth(passwords), func(c *gin.Context) {
			keys.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				c.Request = r
				c.Next() // The handler writes to c.Writer, past the middleware.
			})).ServeHTTP(c.Writer, c.Request)
			c.Abort()
		})
		g.POST("/charges/:outcome", s.serveGin)
		return g
	},
}

func TestWrongSQLMountingsReportNoFalseSuccess(t *testing.T) {
	outcomes := []string{"paid", "empty", "declined", "finally-declined", "failed", "panic", "truncated", "silent"}
	for name, mount := range wrongMountings {
		t.Run(name, func(t *testing.T) {
			d := newDatabase(t, sqlinbox.SQLite)
			handler := mount(&shop{}, d.keys)
			var logs lockedbuffer.Buffer
			for _, outcome := range outcomes {
				before := d.charges(t)
				for range 3 {
					status, rows := request{outcome: outcome}.send(t, handler, &logs).status, 0
					if status/100 == 2 {
						rows = 1
					}
					require.Equal(t, rows, d.charges(t)-before, "%s got status %d", outcome, status)
				}
			}
			require.Contains(t, logs.String(), "the handler wrote no response")
		})
	}
}
