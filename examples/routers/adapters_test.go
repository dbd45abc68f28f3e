package routers

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	echov4 "github.com/labstack/echo/v4"
	"github.com/labstack/echo/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/client/kvgin"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/examples/routers/echo4"
	"github.com/kvonce/kvonce/examples/routers/echo5"
)

// probe is a handler for any router. Its param reads the route parameter from the router's context.
type probe func(r *http.Request, param func() string)

// adapter mounts the middleware inside a router.
type adapter struct {
	predecessor string // the mounting that it replaces
	principal   func(*http.Request) string
	mount       func(wrapper, probe) http.Handler
}

var adapters = map[string]adapter{
	"gin":   {"two-gins", func(r *http.Request) string { return kvgin.Context(r).GetString(gin.AuthUserKey) }, probeGin},
	"echo":  {"two-echos", func(r *http.Request) string { return echo5.Context(r).Get("user").(string) }, probeEcho},
	"echo4": {"two-echos", func(r *http.Request) string { return echo4.Context(r).Get("user").(string) }, probeEcho4},
}

func probeGin(keys wrapper, p probe) http.Handler {
	return mountGin(keys, time.Hour, func(api *gin.Engine) {
		api.Any("/charges/:outcome", func(c *gin.Context) { p(c.Request, func() string { return c.Param("outcome") }) })
	})
}

func probeEcho(keys wrapper, p probe) http.Handler {
	return mountEcho(keys, time.Hour, func(api *echo.Echo) {
		api.Any("/charges/:outcome", func(c *echo.Context) error {
			p(c.Request(), func() string { return c.Param("outcome") })
			return c.NoContent(http.StatusOK)
		})
	})
}

func probeEcho4(keys wrapper, p probe) http.Handler {
	return mountEcho4(keys, time.Hour, func(api *echov4.Echo) {
		api.Any("/charges/:outcome", func(c echov4.Context) error {
			p(c.Request(), func() string { return c.Param("outcome") })
			return c.NoContent(http.StatusOK)
		})
	})
}

func TestCallbackSeesItsOwnRouteParameters(t *testing.T) {
	for name, a := range adapters {
		t.Run(name, func(t *testing.T) {
			var handler http.Handler
			var seen string
			handler = a.mount(newDatabase(t, sqlinbox.SQLite).keys, func(r *http.Request, param func() string) {
				if r.Method == http.MethodPost {
					sqlidempotent.AfterCommit(r.Context(), func(context.Context) {
						serveOthers(handler)
						seen = param()
					})
				}
			})
			require.Equal(t, http.StatusOK, request{outcome: "mine"}.send(t, handler, io.Discard).status)
			require.Equal(t, "mine", seen)
		})
	}
}

// serveOthers makes the router reuse any context that it has released.
func serveOthers(handler http.Handler) {
	for range 100 {
		other := httptest.NewRequest(http.MethodGet, "/charges/other", nil)
		other.SetBasicAuth("bob", passwords["bob"])
		handler.ServeHTTP(httptest.NewRecorder(), other)
	}
}

func TestAdaptersFindEarlierKeys(t *testing.T) {
	for name, a := range adapters {
		t.Run(name, func(t *testing.T) {
			before := newDatabase(t, sqlinbox.SQLite).keys
			after := before
			after.Principal = a.principal
			requireSameKeys(t, name, before, after)
		})
	}
}

// requireSameKeys stores responses through an adapter's predecessor, and retries through the adapter.
func requireSameKeys(t *testing.T, name string, before, after wrapper) {
	s := &shop{}
	old, current := mountings[adapters[name].predecessor](s, before, time.Hour), mountings[name](s, after, time.Hour)
	for _, r := range []request{{outcome: "paid"}, {outcome: "empty"}, {outcome: "paid", user: "bob"}} {
		want := r.send(t, old, io.Discard)
		want.header.Set("Idempotent-Replayed", "true")
		require.Equal(t, want, r.send(t, current, io.Discard))
	}
	require.EqualValues(t, 3, s.runs.Load())
}

func testAdaptersOnCluster(t *testing.T, c *client.Client) {
	for name, a := range adapters {
		before := idempotent.Middleware{Client: c, Service: "before-" + name, Principal: userOf}
		after := before
		after.Principal = a.principal
		requireSameKeys(t, name, before, withoutPattern{t, after})
	}
	runs := 0
	handler := mountGin(idempotent.New(c, "c", userOf), time.Hour, func(api *gin.Engine) {
		api.POST("/charges/:outcome", func(c *gin.Context) {
			runs++
			assert.NotEmpty(t, idempotent.Key(c))
			idempotent.NothingDone(c)
			_ = c.Error(errors.New("the bank is closed"))
		})
	})
	for range 2 {
		require.Equal(t, http.StatusInternalServerError, request{outcome: "paid"}.send(t, handler, io.Discard).status)
	}
	require.Equal(t, 2, runs)
}

// withoutPattern checks that legacy keys contain the path, as they do behind two routers.
type withoutPattern struct {
	t    *testing.T
	keys wrapper
}

func (w withoutPattern) Wrap(next http.Handler) http.Handler {
	protected := w.keys.Wrap(next)
	return http.HandlerFunc(func(response http.ResponseWriter, r *http.Request) {
		assert.Empty(w.t, r.Pattern)
		protected.ServeHTTP(response, r)
	})
}

// The server removes a form's temporary files only if it finds the form in its own request.
func TestAdaptersReturnParsedForm(t *testing.T) {
	const form = "--b\r\nContent-Disposition: form-data; name=\"cents\"\r\n\r\n100\r\n--b--\r\n"
	parse := func(r *http.Request) { assert.NoError(t, r.ParseMultipartForm(1)) }
	for _, skip := range []bool{false, true} {
		keys := newDatabase(t, sqlinbox.SQLite).keys
		keys.Required, keys.Skip = []string{}, func(*http.Request) bool { return skip }
		g, e4, e5 := gin.New(), echov4.New(), echo.New()
		g.POST("/", kvgin.Middleware(keys), func(c *gin.Context) { parse(c.Request) })
		e4.POST("/", func(c echov4.Context) error { parse(c.Request()); return nil }, echo4.Middleware(keys))
		e5.POST("/", func(c *echo.Context) error { parse(c.Request()); return nil }, echo5.Middleware(keys))
		for _, router := range []http.Handler{g, e4, e5} {
			r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(form))
			r.Header.Set("Content-Type", "multipart/form-data; boundary=b")
			router.ServeHTTP(httptest.NewRecorder(), r)
			require.NotNil(t, r.MultipartForm, "%T, skip=%t", router, skip)
		}
	}
}
