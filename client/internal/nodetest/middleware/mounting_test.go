package middleware

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const mountingRemedy = "wrap the whole router"

// postThroughAdapter imitates echo.WrapMiddleware, which calls Wrap for each request, and keeps the
// handler's writer. The status, unless it is 0, is written there after the middleware has ended.
func (s *supervised) postThroughAdapter(key string, status int, handler func()) *httptest.ResponseRecorder {
	return s.send(s.t.Context(), httptest.NewRecorder(), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var kept http.ResponseWriter
		defer func() {
			if _ = recover(); kept != nil && status != 0 {
				http.Error(kept, "late", status)
				kept.(http.Flusher).Flush()
			}
		}()
		r.Header.Set("Idempotency-Key", key)
		s.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			kept = w
			handler()
		})).ServeHTTP(w, r)
	}))
}

func TestLateErrorReachesTheCallerAndEndsTheStoringOfSilence(t *testing.T) {
	s, runs := newSupervised(t), 0
	count := func() { runs++ }
	for _, key := range []string{"first", "second"} {
		w := s.postThroughAdapter(key, http.StatusPaymentRequired, count)
		require.Equal(t, http.StatusPaymentRequired, w.Code)
		require.Equal(t, "late\n", w.Body.String())
		require.True(t, w.Flushed)
	}
	require.Contains(t, s.postThroughAdapter("second", 0, count).Body.String(), "UNCERTAIN")
	require.Equal(t, 2, runs)
	require.Equal(t, 1, strings.Count(s.log.String(), mountingRemedy))

	s.retry()
	require.Equal(t, "true", s.retry().Header().Get("Idempotent-Replayed"), "a written response is still stored")
	s.Service += "-other"
	s.requireSilenceIsStored()
}

func (s *supervised) requireSilenceIsStored() {
	s.postThroughAdapter("silent", 0, func() {})
	w := s.postThroughAdapter("silent", 0, func() {})
	require.Equal(s.t, http.StatusOK, w.Code)
	require.Equal(s.t, "true", w.Header().Get("Idempotent-Replayed"))
}

func TestLateRecoveryOrSuccessDoesNotProveTheMountingWrong(t *testing.T) {
	s := newSupervised(t)
	require.Equal(t, 500, s.postThroughAdapter("panic", 500, func() { panic("bug") }).Code)
	require.Equal(t, 204, s.postThroughAdapter("success", 204, func() {}).Code)
	s.requireSilenceIsStored()
	require.NotContains(t, s.log.String(), mountingRemedy)
}

func TestHandlerThatOutlivesAnOuterDeadlineCausesOneWarning(t *testing.T) {
	const remedy = "set a context deadline inside Wrap"
	s := newSupervised(t)
	s.Grace = time.Hour
	post := func(ctx context.Context, caller string) (warnings int) {
		s.Principal = func(*http.Request) string { return caller }
		s.post(ctx, httptest.NewRecorder(), func(w http.ResponseWriter, r *http.Request) {
			if _, limited := ctx.Deadline(); limited {
				s.awaitLog(remedy)
			}
			assert.NoError(t, r.Context().Err())
			_, _ = io.WriteString(w, "done")
		})
		require.Equal(t, "done", s.retry().Body.String())
		return strings.Count(s.log.String(), remedy)
	}
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	require.Zero(t, post(disconnected(), "ada"))
	require.Equal(t, 1, post(expired, "bob"))
	require.Equal(t, 1, post(expired, "eve"))
}
