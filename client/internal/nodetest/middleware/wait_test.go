package middleware

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// contended is a middleware whose first attempt runs until the test finishes it.
type contended struct {
	*supervised
	decisions lockedbuffer.Buffer
	finish    func()
}

func newContended(t *testing.T, wait time.Duration) *contended {
	s := &contended{supervised: newSupervised(t)}
	logger := slog.New(slog.NewTextHandler(&s.decisions, &slog.HandlerOptions{Level: slog.LevelDebug}))
	c, err := client.Open(t.Context(), cluster, client.WithLogger(logger))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.Close(context.Background())) })
	s.Client, s.Wait = c, wait

	var first sync.WaitGroup
	started, proceed := make(chan struct{}), make(chan struct{})
	first.Go(func() {
		s.post(context.Background(), httptest.NewRecorder(), func(w http.ResponseWriter, _ *http.Request) {
			close(started)
			<-proceed
			_, _ = io.WriteString(w, "original")
		})
	})
	<-started
	s.finish = sync.OnceFunc(func() { close(proceed); first.Wait() })
	t.Cleanup(s.finish)
	return s
}

// rejections counts the calls that found the first attempt running.
func (s *contended) rejections() int { return strings.Count(s.decisions.String(), "=in_progress") }

func TestRetryWaitsForTheRunningAttempt(t *testing.T) {
	s := newContended(t, time.Hour)
	response := make(chan string, 1)
	go func() { response <- s.retry().Body.String() }()
	require.Eventually(t, func() bool { return s.rejections() > 0 }, time.Minute, time.Millisecond)
	s.finish()
	require.Equal(t, "original", <-response)
}

func TestDefaultWaitEndsAfterAFewCalls(t *testing.T) {
	s := newContended(t, 0)
	require.Equal(t, http.StatusConflict, s.retry().Code)
	require.Greater(t, s.rejections(), 1)
	require.LessOrEqual(t, s.rejections(), 6)
}

func TestWaitCanBeTurnedOff(t *testing.T) {
	s := newContended(t, -1)
	require.Equal(t, http.StatusConflict, s.retry().Code)
	require.Equal(t, 1, s.rejections())
}

func TestRetryDoesNotWaitWithoutACaller(t *testing.T) {
	s := newContended(t, time.Minute)
	require.Equal(t, http.StatusConflict, s.post(disconnected(), httptest.NewRecorder(), http.NotFound).Code)
	require.Equal(t, 1, s.rejections())
}

func TestRetryDoesNotWaitForAStoppedRequest(t *testing.T) {
	s := newContended(t, time.Minute)
	_, err := s.Client.Inbox().Stop(t.Context(), s.Service, "request 9:sk_secret,4:POST,1:/,1:k,", "stuck")
	require.NoError(t, err)
	require.Equal(t, http.StatusConflict, s.retry().Code)
	require.Equal(t, 1, s.rejections())
}
