package idempotent

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/httponce"
)

func TestHandlerDoesNotStartAfterTimeout(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	ran, recorder := false, httptest.NewRecorder()
	next := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { ran = true })
	request, _ := new(httponce.Options).Identify(recorder, httptest.NewRequest(http.MethodPut, "/", nil))
	r := &run{handler: &handler{next: next}, request: request, timeout: time.AfterFunc(0, cancel)}
	<-ctx.Done()
	_, err := r.do(ctx, &client.Work{Grant: &client.Grant{}})
	require.ErrorIs(t, err, errAdmitTimeout)
	require.False(t, ran)
	r.finish(nil, err)
	require.Equal(t, http.StatusServiceUnavailable, recorder.Code)
}
