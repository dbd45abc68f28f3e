package objectstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// cuttingWriter ends a response after ten bytes.
type cuttingWriter struct{ http.ResponseWriter }

func (w cuttingWriter) Write(b []byte) (int, error) {
	return w.ResponseWriter.Write(b[:min(10, len(b))])
}

func TestDownloadResumesWhereAProxyCutIt(t *testing.T) {
	content := strings.Repeat("0123456", 5)
	for _, server := range []string{"supports ranges", "ignores ranges", "replaces the object"} {
		synctest.Test(t, func(t *testing.T) {
			m := newMock(t, func(w http.ResponseWriter, r *http.Request, n int) {
				switch server {
				case "ignores ranges":
					r.Header.Del("Range")
				case "replaces the object":
					w.Header().Set("ETag", fmt.Sprintf(`"%d"`, n))
				}
				http.ServeContent(cuttingWriter{w}, r, "", time.Time{}, strings.NewReader(content))
			})
			r, err := m.Get(t.Context(), "object")
			require.NoError(t, err)
			defer r.Close()
			got, err := io.ReadAll(r)
			if server != "supports ranges" {
				require.ErrorIs(t, err, objectstore.ErrUnreachable, server)
				require.Equal(t, content[:10], string(got), server)
				return
			}
			require.NoError(t, err)
			require.Equal(t, content, string(got))
			require.Len(t, m.received(), 4)
		})
	}
}

// slowConn sends 10 KB per second.
type slowConn struct{ net.Conn }

func (c slowConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * time.Second / 10_000)
	return c.Conn.Write(b)
}

func TestSlowUploadIsProgressForTheCallersTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // lets a failed upload's last write end
		m := newMock(t, func(_ http.ResponseWriter, r *http.Request, n int) {
			if n > 1 {
				<-r.Context().Done()
			}
		})
		objectstore.SetTransport(m.Store, &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			m.conns <- server
			return slowConn{client}, nil
		}})
		stalled := errors.New("no progress")
		ctx, timer := nonblock.WithStallTimer(t.Context(), 10*time.Second, stalled)
		defer timer.Close()
		require.NoError(t, m.Put(ctx, "slow", bytes.NewReader(make([]byte, 1<<20))))
		require.ErrorIs(t, m.Put(ctx, "hung", bytes.NewReader([]byte{1})), stalled)
	})
}
