package routers

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/kvgin"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

type tenantKey struct{}

// ginContexts are what Gin handlers pass to their stores.
var ginContexts = map[string]func(*gin.Context) context.Context{
	"c":       func(c *gin.Context) context.Context { return c },
	"derived": func(c *gin.Context) context.Context { return context.WithValue(c, tenantKey{}, "acme") },
}

var ginMountings = map[string]func(wrapper, time.Duration, func(*gin.Engine)) http.Handler{
	"kvgin": mountGin, "two routers": mountTwoGins,
}

// ginCase is one way in which a Gin service is set up.
type ginCase struct {
	database
	mount     func(wrapper, time.Duration, func(*gin.Engine)) http.Handler
	contextOf func(*gin.Context) context.Context
	fallback  bool
}

func eachGinCase(t *testing.T, test func(*testing.T, ginCase)) {
	for mounting, mount := range ginMountings {
		for name, contextOf := range ginContexts {
			for _, fallback := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/%s/fallback=%t", mounting, name, fallback), func(t *testing.T) {
					test(t, ginCase{newDatabase(t, sqlinbox.SQLite), mount, contextOf, fallback})
				})
			}
		}
	}
}

func (g ginCase) serve(keys wrapper, handler gin.HandlerFunc) http.Handler {
	return g.mount(keys, time.Hour, func(api *gin.Engine) {
		api.ContextWithFallback = g.fallback
		api.POST("/charges/:outcome", handler)
	})
}

func TestGinContextLeadsToItsRequest(t *testing.T) {
	eachGinCase(t, func(t *testing.T, g ginCase) {
		called := false
		handler := g.serve(g.keys, func(c *gin.Context) {
			ctx, key := g.contextOf(c), sqlidempotent.Key(c.Request.Context())
			assert.Equal(t, key, sqlidempotent.Key(ctx))
			assert.NoError(t, new(shop).record(ctx, "paid"))
			sqlidempotent.CommitRejection(ctx)
			sqlidempotent.AfterCommit(ctx, func(context.Context) { called = true })
			assert.False(t, called, "the callback ran before the commit")
			c.Status(http.StatusPaymentRequired)
		})
		require.Equal(t, http.StatusPaymentRequired, request{outcome: "paid"}.send(t, handler, io.Discard).status)
		require.Equal(t, 1, g.charges(t))
		require.True(t, called)
	})
}

func TestCopyOfGinContextHidesItsRequest(t *testing.T) {
	eachGinCase(t, func(t *testing.T, g ginCase) {
		handler := g.serve(g.keys, func(c *gin.Context) {
			ctx, called := g.contextOf(c.Copy()), false
			sqlidempotent.AfterCommit(ctx, func(context.Context) { called = true })
			assert.Equal(t, g.fallback, !called, "callback waits")
			assert.Equal(t, g.fallback, sqlidempotent.Tx(ctx) != nil, "has a transaction")
			assert.Equal(t, g.fallback, sqlidempotent.Key(ctx) != "", "has a key")
			c.Status(http.StatusCreated)
		})
		require.Equal(t, http.StatusCreated, request{outcome: "paid"}.send(t, handler, io.Discard).status)
	})
}

func TestCallbackContextOutlivesGinContext(t *testing.T) {
	eachGinCase(t, func(t *testing.T, g ginCase) {
		var original *gin.Context
		var kept context.Context
		var key string
		var tenant any
		handler := g.serve(g.keys, func(c *gin.Context) {
			if kept == nil {
				original, key, tenant = c, sqlidempotent.Key(c.Request.Context()), g.contextOf(c).Value(tenantKey{})
				sqlidempotent.AfterCommit(g.contextOf(c), func(ctx context.Context) { kept = ctx })
				return
			}
			original.Request, original.Keys = c.Request, c.Keys // Gin's pool may or may not have reused it.
			assert.Nil(t, sqlidempotent.Tx(kept))
			assert.Equal(t, key, sqlidempotent.Key(kept))
			assert.Equal(t, "ada", kept.Value(gin.AuthUserKey))
			assert.Equal(t, tenant, kept.Value(tenantKey{}))
			c.Status(http.StatusCreated)
		})
		require.Equal(t, http.StatusOK, request{outcome: "paid"}.send(t, handler, io.Discard).status)
		require.Equal(t, http.StatusCreated, request{outcome: "paid", user: "bob"}.send(t, handler, io.Discard).status)
	})
}

func TestGinRequestWhoseContextDerivesFromCKeepsItsTransaction(t *testing.T) {
	api := gin.New()
	api.Use(kvgin.Middleware(newDatabase(t, sqlinbox.SQLite).keys), func(c *gin.Context) {
		c.Request = c.Request.WithContext(context.WithValue(c, tenantKey{}, "acme"))
	})
	api.PUT("/", func(c *gin.Context) {
		c.String(http.StatusOK, "%t %t %t", sqlidempotent.Tx(c) != nil, sqlidempotent.Tx(c.Request.Context()) != nil,
			sqlidempotent.Key(c) != "")
	})
	response := httptest.NewRecorder()
	api.ServeHTTP(response, httptest.NewRequest(http.MethodPut, "/", nil))
	require.Equal(t, "true true true", response.Body.String())
}

func TestGinInternalRedirectStoresNoSuccess(t *testing.T) {
	api := gin.New()
	api.PUT("/new", func(c *gin.Context) { c.String(http.StatusBadGateway, "failed") })
	api.PUT("/old", kvgin.Middleware(newDatabase(t, sqlinbox.SQLite).keys), func(c *gin.Context) {
		c.Request.URL.Path = "/new"
		api.HandleContext(c)
	})
	for range 2 {
		request, response := httptest.NewRequest(http.MethodPut, "/old", nil), httptest.NewRecorder()
		request.Header.Set("Idempotency-Key", "key")
		request.SetBasicAuth("ada", passwords["ada"])
		api.ServeHTTP(response, request)
		require.Equal(t, http.StatusBadGateway, response.Code)
	}
}

func TestGinCallbackDoesNotJoinTheRequestThatReusesC(t *testing.T) {
	d := newDatabase(t, sqlinbox.SQLite)
	joined := sqlidempotent.Join(d.db)
	defer joined.Close()
	api := gin.New()
	api.ContextWithFallback = true
	api.Use(kvgin.Middleware(d.keys))
	var reused *gin.Context
	var kept context.Context
	api.GET("/", func(c *gin.Context) {
		reused = c
		sqlidempotent.AfterCommit(context.WithValue(c, tenantKey{}, "acme"), func(ctx context.Context) { kept = ctx })
	})
	api.PUT("/", func(c *gin.Context) {
		reused.Request = c.Request // Gin's pool need not have chosen the same context.
		_, err := sqlidempotent.Tx(c).ExecContext(c, "CREATE TABLE uncommitted (id integer)")
		assert.NoError(t, err)
		_, err = joined.ExecContext(kept, "SELECT * FROM uncommitted")
		assert.ErrorContains(t, err, "no such table")
	})
	for _, method := range []string{http.MethodGet, http.MethodPut} {
		response := httptest.NewRecorder()
		api.ServeHTTP(response, httptest.NewRequest(method, "/", nil))
		require.Equal(t, http.StatusOK, response.Code)
	}
}

func TestGinBodyThatAnEarlierHandlerHasBoundCanBeFingerprinted(t *testing.T) {
	api := gin.New()
	api.Use(func(c *gin.Context) { assert.NoError(t, c.ShouldBindBodyWithJSON(new(any))) })
	api.POST("/", kvgin.Middleware(newDatabase(t, sqlinbox.SQLite).keys), created)
	var statuses []int
	for _, body := range []string{"1", "1", "2"} {
		request, response := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body)), httptest.NewRecorder()
		request.Header.Set("Idempotency-Key", "key")
		request.SetBasicAuth("ada", passwords["ada"])
		api.ServeHTTP(response, request)
		statuses = append(statuses, response.Code)
	}
	require.Equal(t, []int{201, 201, 422}, statuses)
}

func TestGinInternalRedirectCommitsItsSuccess(t *testing.T) {
	d := newDatabase(t, sqlinbox.SQLite)
	api := gin.New()
	api.Use(kvgin.Middleware(d.keys))
	api.PUT("/new", func(c *gin.Context) {
		require.NoError(t, new(shop).record(c, "paid"))
		c.Header("Content-Length", "7")
		c.String(http.StatusCreated, "charged")
	})
	api.PUT("/old", func(c *gin.Context) {
		c.Request.URL.Path = "/new"
		api.HandleContext(c)
	})
	for _, body := range []string{"charged", ""} { // The body bypasses the middleware, so it is not stored.
		request, response := httptest.NewRequest(http.MethodPut, "/old", nil), httptest.NewRecorder()
		request.Header.Set("Idempotency-Key", "key")
		request.SetBasicAuth("ada", passwords["ada"])
		api.ServeHTTP(response, request)
		require.Equal(t, http.StatusCreated, response.Code)
		require.Equal(t, body, response.Body.String())
		require.EqualValues(t, 1, d.charges(t))
	}
}

func TestGinKeepsABodyThatAnEarlierHandlerHasReplaced(t *testing.T) {
	api := gin.New()
	api.Use(func(c *gin.Context) {
		var envelope struct{ Payload string }
		require.NoError(t, c.ShouldBindBodyWithJSON(&envelope))
		c.Request.Body = io.NopCloser(strings.NewReader(envelope.Payload))
	})
	api.POST("/", kvgin.Middleware(newDatabase(t, sqlinbox.SQLite).keys), func(c *gin.Context) {
		body, _ := c.GetRawData()
		c.String(http.StatusCreated, "%s", body)
	})
	request := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(`{"Payload":"inner"}`))
	response := httptest.NewRecorder()
	request.Header.Set("Idempotency-Key", "key")
	request.SetBasicAuth("ada", passwords["ada"])
	api.ServeHTTP(response, request)
	require.Equal(t, "inner", response.Body.String())
}
