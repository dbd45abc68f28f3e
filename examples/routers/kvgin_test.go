package routers

import (
	"compress/gzip"
	"errors"
	"io"
	"net/http"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/kvgin"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

var errDeclined = errors.New("declined")

func created(c *gin.Context)      { c.JSON(http.StatusCreated, "charged") }
func onlyStatus(c *gin.Context)   { c.Status(http.StatusAccepted) }
func onlyError(c *gin.Context)    { _ = c.Error(errDeclined) }
func aborted(c *gin.Context)      { _ = c.AbortWithError(http.StatusConflict, errDeclined) }
func unencodable(c *gin.Context)  { c.JSON(http.StatusCreated, func() {}) }
func loggedError(c *gin.Context)  { onlyError(c); created(c) }
func halfWritten(c *gin.Context)  { c.String(http.StatusOK, "cha"); panic("bug") }
func panicking(*gin.Context)      { panic("bug") }
func afterStatus(c *gin.Context)  { onlyStatus(c); onlyError(c) }
func flushedEarly(c *gin.Context) { c.Writer.Flush(); created(c) }

func explainErrors(c *gin.Context) {
	if c.Next(); len(c.Errors) > 0 && !c.Writer.Written() {
		c.JSON(http.StatusPaymentRequired, c.Errors.Errors())
	}
}

type gzipWriter struct {
	gin.ResponseWriter
	to *gzip.Writer
}

func (w gzipWriter) Write(b []byte) (int, error) {
	w.Header().Del("Content-Length")
	return w.to.Write(b)
}

// compress leaves its writer in c, as the usual middleware does.
func compress(c *gin.Context) {
	w := gzipWriter{c.Writer, gzip.NewWriter(c.Writer)}
	defer w.to.Close()
	c.Header("Content-Encoding", "gzip")
	c.Writer = w
	c.Next()
}

// ginChain is a route whose handler first inserts a row.
type ginChain struct {
	outer, inner, handler gin.HandlerFunc
	nested                bool
	status                int
	replaced              bool // whether the caller gets an error where it would otherwise get a success
}

var ginChains = map[string]ginChain{
	"body":                    {handler: created, status: 201},
	"only a status":           {handler: onlyStatus, status: 202},
	"flush":                   {handler: flushedEarly, status: 200},
	"error beside a response": {outer: explainErrors, handler: loggedError, status: 201},
	"earlier error":           {outer: onlyError, handler: onlyStatus, status: 202},
	"only an error":           {handler: onlyError, status: 500, replaced: true},
	"error after a status":    {handler: afterStatus, status: 500, replaced: true},
	"unencodable body":        {handler: unencodable, status: 500, replaced: true},
	"outer error middleware":  {outer: explainErrors, handler: onlyError, status: 402},
	"inner error middleware":  {inner: explainErrors, handler: onlyError, status: 402},
	"AbortWithError":          {outer: explainErrors, handler: aborted, status: 409},
	"outer recovery":          {outer: gin.Recovery(), handler: halfWritten, status: 500, replaced: true},
	"inner recovery":          {inner: gin.Recovery(), handler: halfWritten, status: 500, replaced: true},
	"outer gzip":              {outer: compress, handler: created, status: 201},
	"inner gzip":              {inner: compress, handler: created, status: 201},
	"nested":                  {nested: true, handler: created, status: 201},
	"nested error":            {nested: true, outer: explainErrors, handler: onlyError, status: 402},
	"recovery without Abort": {outer: gin.CustomRecovery(func(*gin.Context, any) {}), inner: panicking,
		handler: created, status: 500, replaced: true},
}

// logged is what an outer logger sees.
type logged struct{ status, size, errors int }

func (g ginChain) mount(t *testing.T, keys wrapper, log *logged) http.Handler {
	api := gin.New()
	api.Use(func(c *gin.Context) {
		c.Next()
		*log = logged{c.Writer.Status(), c.Writer.Size(), len(c.Errors)}
	})
	adapter := kvgin.Middleware(keys)
	if keys == (noMiddleware{}) { // The control has no adapter either.
		adapter, g.nested = nil, false
	}
	for _, middleware := range []gin.HandlerFunc{g.outer, adapter, g.inner} {
		if middleware != nil {
			api.Use(middleware)
		}
	}
	group := api.Group("/charges")
	if g.nested {
		group.Use(kvgin.Middleware(keys))
	}
	group.POST("/:outcome", func(c *gin.Context) { assert.NoError(t, new(shop).record(c, "")) }, g.handler)
	return api
}

func TestGinChains(t *testing.T) {
	for name, g := range ginChains {
		t.Run(name, func(t *testing.T) {
			d, r := newDatabase(t, sqlinbox.SQLite), request{outcome: "paid"}
			var log, wantLog logged
			protected := g.mount(t, d.keys, &log)
			first := r.send(t, protected, io.Discard)
			require.Equal(t, []int{g.status, g.status}, []int{first.status, log.status})
			if !g.replaced {
				require.Equal(t, r.send(t, g.mount(t, noMiddleware{}, &wantLog), io.Discard), first)
				require.Equal(t, wantLog, log)
			}
			rows := 0
			if g.status < http.StatusBadRequest {
				rows = 1
				first.header.Set("Idempotent-Replayed", "true")
			}
			retry := r.send(t, protected, io.Discard)
			first.header.Del("Content-Length") // A flushed response has none, unlike its replay.
			retry.header.Del("Content-Length")
			require.Equal(t, first, retry)
			require.Equal(t, rows, d.charges(t))
		})
	}
}
