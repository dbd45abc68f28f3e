package kvgin_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/gincontext"
	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/client/kvgin"
)

// These tests run on the oldest supported Gin. Those in examples/routers use a current one, and the
// real middlewares, whose databases this module's importers should not inherit.

func init() { gin.SetMode(gin.ReleaseMode) }

type requestKey struct{}

// buffer stands for a middleware. It passes on a GET, rejects a PUT, and buffers the response to a POST.
type buffer struct{ wraps, status int }

func (b *buffer) Wrap(next http.Handler) http.Handler {
	b.wraps++
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Method {
		case http.MethodGet:
			next.ServeHTTP(w, r)
		case http.MethodPut:
			http.Error(w, kvgin.Context(r).GetString("user"), http.StatusConflict)
		default:
			response := httponce.NewResponse(w)
			next.ServeHTTP(response.Writer(), r.WithContext(context.WithValue(r.Context(), requestKey{}, "mine")))
			b.status = response.Status()
			response.Send()
		}
	})
}

func newRouter(b *buffer, handler gin.HandlerFunc) *gin.Engine {
	router := gin.New()
	router.HandleMethodNotAllowed = true
	router.Use(func(c *gin.Context) { c.Set("user", "ada") }, kvgin.Middleware(b))
	for _, method := range []string{http.MethodGet, http.MethodPut, http.MethodPost} {
		router.Handle(method, "/charges", handler)
	}
	return router
}

func serve(router http.Handler, method, path string) *httptest.ResponseRecorder {
	recorder := httptest.NewRecorder()
	router.ServeHTTP(recorder, httptest.NewRequest(method, path, nil))
	return recorder
}

func TestMiddlewareSeesTheStatus(t *testing.T) {
	for status, handler := range map[int]gin.HandlerFunc{
		200: func(*gin.Context) {},
		201: func(c *gin.Context) { c.JSON(201, "charged") },
		204: func(c *gin.Context) { c.Status(204) },
		402: func(c *gin.Context) { _ = c.AbortWithError(402, errors.New("declined")) },
		404: func(c *gin.Context) { c.Status(404); _ = c.Error(errors.New("no such account")) },
		500: func(c *gin.Context) { _ = c.Error(errors.New("the bank hung up")) },
	} {
		b := &buffer{}
		require.Equal(t, status, serve(newRouter(b, handler), http.MethodPost, "/charges").Code)
		require.Equal(t, buffer{wraps: 1, status: status}, *b)
	}
}

func TestRejectionEndsTheChain(t *testing.T) {
	got := serve(newRouter(&buffer{}, func(c *gin.Context) { c.String(200, "ran") }), http.MethodPut, "/charges")
	require.Equal(t, "ada\n", got.Body.String())
}

func TestUnknownRoutesBypassTheMiddleware(t *testing.T) {
	b := &buffer{}
	router := newRouter(b, func(*gin.Context) {})
	require.Equal(t, http.StatusNotFound, serve(router, http.MethodPost, "/refunds").Code)
	require.Equal(t, http.StatusMethodNotAllowed, serve(router, http.MethodPatch, "/charges").Code)
	require.Zero(t, b.status)
}

func TestOnlyBypassingRequestsStream(t *testing.T) {
	for method, streams := range map[string]bool{http.MethodGet: true, http.MethodPost: false} {
		recorder := httptest.NewRecorder()
		newRouter(&buffer{}, func(c *gin.Context) {
			c.SSEvent("charge", "paid")
			c.Writer.Flush()
			assert.Equal(t, streams, recorder.Flushed, method)
		}).ServeHTTP(recorder, httptest.NewRequest(method, "/charges", nil))
		require.True(t, recorder.Flushed)
	}
}

func TestHijack(t *testing.T) {
	server := httptest.NewServer(newRouter(&buffer{}, func(c *gin.Context) {
		if conn, _, err := c.Writer.Hijack(); assert.NoError(t, err) {
			defer conn.Close()
			_, _ = io.WriteString(conn, "HTTP/1.0 202 Accepted\r\n\r\n")
		}
	}))
	defer server.Close()
	for _, method := range []string{http.MethodGet, http.MethodPost} {
		request, err := http.NewRequest(method, server.URL+"/charges", nil)
		require.NoError(t, err)
		got, err := server.Client().Do(request)
		require.NoError(t, err)
		got.Body.Close()
		require.Equal(t, http.StatusAccepted, got.StatusCode)
	}
}

func TestContextLeadsToItsRequest(t *testing.T) {
	var got []any
	serve(newRouter(&buffer{}, func(c *gin.Context) {
		derived, cancel := context.WithCancel(c)
		defer cancel()
		got = []any{gincontext.Value(c, requestKey{}), gincontext.Value(derived, requestKey{}),
			gincontext.ValueThroughCopy(c.Copy(), requestKey{}), gincontext.Value(c.Copy(), requestKey{})}
	}), http.MethodPost, "/charges")
	require.Equal(t, []any{"mine", "mine", "mine", nil}, got)
}
