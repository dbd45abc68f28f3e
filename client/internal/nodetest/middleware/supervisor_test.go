package middleware

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// supervised is a middleware with a short grace, and its log.
type supervised struct {
	idempotent.Middleware
	t   *testing.T
	log lockedbuffer.Buffer
}

func newSupervised(t *testing.T) *supervised {
	t.Parallel()
	c, err := client.Open(t.Context(), cluster)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.Close(context.Background())) })
	return &supervised{t: t, Middleware: idempotent.Middleware{Client: c, Service: rand.Text(), Wait: -1,
		Lease: time.Minute, Grace: 10 * time.Millisecond, Principal: func(*http.Request) string { return "sk_secret" }}}
}

// post sends the same request every time. The caller disconnects when ctx is done.
func (s *supervised) post(ctx context.Context, w *httptest.ResponseRecorder, handler http.HandlerFunc) *httptest.ResponseRecorder {
	return s.send(ctx, w, s.Wrap(handler))
}

func (s *supervised) send(ctx context.Context, w *httptest.ResponseRecorder, wrapped http.Handler) *httptest.ResponseRecorder {
	ctx = context.WithValue(ctx, http.ServerContextKey, &http.Server{ErrorLog: log.New(&s.log, "", 0)})
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil)
	r.Header.Set("Idempotency-Key", "k")
	wrapped.ServeHTTP(w, r)
	return w
}

func (s *supervised) retry() *httptest.ResponseRecorder {
	return s.post(s.t.Context(), httptest.NewRecorder(), func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "rerun") })
}

func (s *supervised) awaitLog(text string) {
	assert.Eventually(s.t, func() bool { return strings.Contains(s.log.String(), text) }, time.Minute, time.Millisecond)
	assert.NotContains(s.t, s.log.String(), "sk_secret")
}

func disconnected() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

func TestStreamThatEndsBecauseItsCallerLeftIsNotStored(t *testing.T) {
	s := newSupervised(t)
	s.post(disconnected(), httptest.NewRecorder(), func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "first,")
		s.awaitLog("the caller has disconnected")
		assert.Eventually(t, func() bool { return r.Context().Err() != nil }, time.Minute, time.Millisecond)
	})
	require.Contains(t, s.retry().Body.String(), "UNCERTAIN")
}

func TestSlowHandlerIsLoggedAndFinishes(t *testing.T) {
	for name, streams := range map[string]bool{"stream to a connected caller": true, "silent without a caller": false} {
		t.Run(name, func(t *testing.T) {
			s, ctx := newSupervised(t), disconnected()
			if streams {
				ctx = t.Context()
			}
			s.post(ctx, httptest.NewRecorder(), func(w http.ResponseWriter, r *http.Request) {
				w.(http.Flusher).Flush() // The headers alone do not make it a stream.
				if streams {
					_, _ = io.WriteString(w, "first,")
				}
				s.awaitLog("still running")
				time.Sleep(5 * s.Grace)
				assert.Contains(t, s.retry().Body.String(), "IN_PROGRESS")
				assert.NoError(t, r.Context().Err())
				_, _ = io.WriteString(w, "done")
			})
			require.Equal(t, "done", strings.TrimPrefix(s.retry().Body.String(), "first,"))
		})
	}
}

func TestHandlerOutlivesItsLease(t *testing.T) {
	const key = "request 9:sk_secret,4:POST,1:/,1:k,"
	for name, c := range map[string]struct {
		fenced            bool
		cause             error
		response, retried string
	}{
		"finishes":  {response: "done,end", retried: "done,end"},
		"is fenced": {fenced: true, cause: client.ErrFenced, response: "NOT_RECORDED", retried: "rerun"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSupervised(t)
			s.Lease = 2 * time.Second
			inbox := s.Client.Inbox()
			first := s.post(t.Context(), httptest.NewRecorder(), func(w http.ResponseWriter, r *http.Request) {
				defer func() { _, _ = io.WriteString(w, "end") }() // as an inner compressor does
				_, err := inbox.Stop(t.Context(), s.Service, key, "to refuse renewals")
				assert.NoError(t, err)
				s.awaitLog("the lease was lost")
				assert.Eventually(t, func() bool {
					if c.fenced { // This fails until the lease has also expired in the cluster.
						_, _ = inbox.ResolveNotApplied(t.Context(), s.Service, key)
					}
					return errors.Is(context.Cause(r.Context()), c.cause)
				}, time.Minute, 20*time.Millisecond)
				select {
				case <-r.Context().Done():
				case <-time.After(s.Lease / 2): // longer than the grace, and than the pause between renewals
					_, _ = io.WriteString(w, "done,")
				}
			})
			require.Contains(t, first.Body.String(), c.response)
			_, _ = inbox.Unstop(t.Context(), s.Service, key) // A completed message is no longer stopped.
			require.Contains(t, s.retry().Body.String(), c.retried)
		})
	}
}

func TestLargeStreamIsPassedOnExceptForItsEnd(t *testing.T) {
	s, caller := newSupervised(t), httptest.NewRecorder()
	body := bytes.Repeat([]byte("0123456789"), 2<<20)
	s.post(t.Context(), caller, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusCreated)
		_, _ = io.Copy(w, struct{ io.Reader }{bytes.NewReader(body)})
		assert.Less(t, len(body)-caller.Body.Len(), 9<<20)
		assert.Less(t, caller.Body.Len(), len(body))
	})
	require.Equal(t, http.StatusCreated, caller.Code)
	require.True(t, bytes.Equal(body, caller.Body.Bytes()))
	sum := sha256.Sum256(body)
	require.Equal(t, "sha-256=:"+base64.StdEncoding.EncodeToString(sum[:])+":", s.retry().Header().Get("Repr-Digest"))
}

// An outer handler that recovers from panics would make an aborted response look complete.
func TestLargeStreamIsFinishedIfItCannotBeRecorded(t *testing.T) {
	s, caller := newSupervised(t), httptest.NewRecorder()
	c, err := client.Open(t.Context(), cluster)
	require.NoError(t, err)
	s.Client = c
	require.NotPanics(t, func() {
		s.post(t.Context(), caller, func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write(make([]byte, 9<<20))
			_, _ = io.WriteString(w, "last")
			_ = c.Close(disconnected()) // With a cancelled context, it does not wait for this handler.
		})
	})
	s.awaitLog("cannot store the response")
	require.Equal(t, 9<<20+len("last"), caller.Body.Len())
}

func TestCallerThatStopsReadingDoesNotBlockTheHandler(t *testing.T) {
	s := newSupervised(t)
	const size = 32 << 20
	server := httptest.NewUnstartedServer(s.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(size+1)) // shows that it is complete, even after the grace
		_, _ = w.Write(make([]byte, size))
		_, _ = io.WriteString(w, ".")
	})))
	server.Config.ErrorLog = log.New(&s.log, "", 0)
	server.Start()
	defer server.Close()
	caller, err := net.Dial("tcp", server.Listener.Addr().String())
	require.NoError(t, err)
	defer caller.Close()
	_, err = io.WriteString(caller, "POST / HTTP/1.1\r\nHost: a\r\nIdempotency-Key: k\r\n\r\n")
	require.NoError(t, err)
	s.awaitLog("stopped reading")
	require.Eventually(t, func() bool { return s.retry().Code == http.StatusGone }, time.Minute, 10*time.Millisecond)
	received, _ := io.Copy(io.Discard, caller) // The connection may have been reset.
	require.Less(t, received, int64(size))
}

func TestBodyShorterThanItsContentLengthIsNotStored(t *testing.T) {
	s := newSupervised(t)
	s.post(t.Context(), httptest.NewRecorder(), func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "12")
		_, _ = io.WriteString(w, "first,")
	})
	require.Contains(t, s.retry().Body.String(), "UNCERTAIN")
	require.Contains(t, s.log.String(), "shorter than its Content-Length")
}

// lengthChanger removes the Content-Length in the same methods as gorilla's CompressHandler.
type lengthChanger struct{ *httptest.ResponseRecorder }

func (w lengthChanger) WriteHeader(status int) {
	w.Header().Del("Content-Length")
	w.ResponseRecorder.WriteHeader(status)
}

func (w lengthChanger) ReadFrom(r io.Reader) (int64, error) { return io.Copy(w.ResponseRecorder, r) }

func TestOuterHandlerCanChangeTheLengthOfAReplay(t *testing.T) {
	s := newSupervised(t)
	s.retry()
	wrapped, caller := s.Wrap(http.NotFoundHandler()), httptest.NewRecorder()
	s.send(t.Context(), caller, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		wrapped.ServeHTTP(lengthChanger{caller}, r)
	}))
	require.Equal(t, "rerun", caller.Body.String())
	require.Empty(t, caller.Result().Header.Get("Content-Length"))
}

func TestRefusalIsNotStored(t *testing.T) {
	s := newSupervised(t)
	s.Refusals = []int{http.StatusNotFound}
	require.Equal(t, http.StatusNotFound, s.post(t.Context(), httptest.NewRecorder(), http.NotFound).Code)
	require.Equal(t, "rerun", s.retry().Body.String())
}

func TestPlaceholderPrincipalIsRejected(t *testing.T) {
	s := newSupervised(t)
	for principal, status := range map[string]int{
		"<nil>": 500, "undefined:undefined": 500, "null/null": 500, "None-None": 500,
		"null@example.com": 200, "nil-smith": 200, "annulled:1": 200, "nilé": 200, "null:42": 200,
	} {
		s.Principal = func(*http.Request) string { return principal }
		assert.Equal(t, status, s.retry().Code, principal)
	}
	s.awaitLog(`placeholder "null"`)
}

func TestPrincipalWithAPlaceholderFieldCausesOneWarning(t *testing.T) {
	s := newSupervised(t)
	s.Principal = func(*http.Request) string { return "null:sk_secret" }
	handler := s.Wrap(http.NotFoundHandler())
	for range 2 {
		require.Equal(t, http.StatusNotFound, s.send(t.Context(), httptest.NewRecorder(), handler).Code)
	}
	s.awaitLog(`placeholder "null"`)
	require.Equal(t, 1, strings.Count(s.log.String(), "placeholder"))
}

func TestClientDoesNotLogThePrincipal(t *testing.T) {
	s := newSupervised(t)
	logger := slog.New(slog.NewTextHandler(&s.log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	c, err := client.Open(t.Context(), cluster, client.WithLogger(logger))
	require.NoError(t, err)
	defer func() { assert.NoError(t, c.Close(context.Background())) }()
	s.Client = c
	s.post(t.Context(), httptest.NewRecorder(), func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) })
	require.Contains(t, s.retry().Body.String(), "UNCERTAIN")
	s.awaitLog("inbox decision")

	s.Lease = -1
	s.retry()
	s.awaitLog("consumer is misconfigured")
}
