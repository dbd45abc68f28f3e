package idempotent

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// A handler may write a header name in upper or lower case, and HTTP parsers treat all such
// spellings as equal.
func TestCookiesAreNotStored(t *testing.T) {
	for _, name := range []string{"Set-Cookie", "set-cookie", "SET-COOKIE"} {
		r := newResponse(httptest.NewRecorder())
		r.Header()[name] = []string{"session=secret"}
		r.Header().Set("Location", "/charges/17")
		require.NotContains(t, string(r.record(10)), "secret")
		require.Contains(t, string(r.record(10)), "/charges/17")
	}
}

func TestHandlerDoesNotStartAfterTimeout(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	ran, recorder := false, httptest.NewRecorder()
	next := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { ran = true })
	r := &run{handler: &handler{next: next}, writer: recorder, request: httptest.NewRequest(http.MethodPost, "/", nil),
		timeout: time.AfterFunc(0, cancel), warn: t.Logf}
	<-ctx.Done()
	_, err := r.do(ctx, &client.Work{Grant: &client.Grant{}})
	require.ErrorIs(t, err, errAdmitTimeout)
	require.False(t, ran)
	r.finish(nil, err)
	require.Equal(t, http.StatusServiceUnavailable, recorder.Code)
}
