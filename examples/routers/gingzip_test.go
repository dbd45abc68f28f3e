package routers

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
)

const minCompressedBytes = 8192

// holdingWriter follows gin-contrib/gzip with WithMinLength. It holds a body until that is long enough
// to compress, but passes on one that declares a shorter length.
type holdingWriter struct {
	gin.ResponseWriter
	held       bytes.Buffer
	compressor *gzip.Writer
}

func (w *holdingWriter) Write(b []byte) (int, error) {
	if length, err := strconv.Atoi(w.Header().Get("Content-Length")); err == nil && length < minCompressedBytes {
		return w.ResponseWriter.Write(b)
	}
	w.Header().Del("Content-Length")
	if w.compressor != nil {
		return w.compressor.Write(b)
	}
	w.held.Write(b)
	if w.held.Len() < minCompressedBytes {
		return len(b), nil
	}
	w.compressor = gzip.NewWriter(w.ResponseWriter)
	return w.compressor.Write(w.held.Bytes()) // Like the original, it can report more than len(b).
}

// compressLongBodies announces the encoding first, and withdraws it if the body stays short.
func compressLongBodies(c *gin.Context) {
	w := &holdingWriter{ResponseWriter: c.Writer}
	c.Header("Content-Encoding", "gzip")
	c.Writer = w
	c.Next()
	if w.compressor != nil {
		_ = w.compressor.Close()
		return
	}
	w.Header().Del("Content-Encoding")
	_, _ = w.ResponseWriter.Write(w.held.Bytes())
}

func TestOuterGinMiddlewareThatHoldsTheBodyCanSetHeaders(t *testing.T) {
	for name, text := range map[string]string{"empty": "", "short": "charged", "long": strings.Repeat("x", 100_000)} {
		t.Run(name, func(t *testing.T) {
			respond := func(c *gin.Context) { c.String(http.StatusCreated, text) }
			chain, r := ginChain{outer: compressLongBodies, handler: respond}, request{outcome: "paid"}
			d := newDatabase(t, sqlinbox.SQLite)
			protected := chain.mount(t, d.keys, new(logged))
			for _, replayed := range []string{"", "true"} {
				got := r.send(t, protected, io.Discard) // It fails if the body does not match its encoding.
				require.Equal(t, http.StatusCreated, got.status)
				require.Equal(t, replayed, got.header.Get("Idempotent-Replayed"))
				require.Empty(t, got.header.Get("Content-Encoding"))
				require.Equal(t, len(text), len(got.body))
			}
			require.Equal(t, 1, d.charges(t))
		})
	}
}
