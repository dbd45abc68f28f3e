package middleware

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
)

// emptyPrincipalKey is the message key under which releases stored the fixture's request if its
// principal was empty.
const emptyPrincipalKey = "request 0:,4:POST,1:/,1:k,"

func anonymousCaller(*http.Request) string { return idempotent.Anonymous }

// Authentication that runs inside the middleware has not set the user when Principal reads it.
func TestEmptyPrincipalIsRejected(t *testing.T) {
	s := newSupervised(t)
	s.Principal = func(*http.Request) string { return "" }
	response := s.retry()
	require.Equal(t, http.StatusInternalServerError, response.Code)
	require.Contains(t, response.Body.String(), `"code":"INTERNAL","outcome":"refused"`)
	s.awaitLog("return idempotent.Anonymous")
}

func TestAnonymousKeepsTheKeysOfTheEmptyPrincipal(t *testing.T) {
	s := newSupervised(t)
	s.Principal = anonymousCaller
	first := s.post(t.Context(), httptest.NewRecorder(), func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "receipt")
	})
	require.Equal(t, "receipt", first.Body.String())
	require.Equal(t, "receipt", s.retry().Body.String())
	record, err := s.Client.Inbox().Message(t.Context(), s.Service, emptyPrincipalKey)
	require.NoError(t, err)
	require.Equal(t, client.MessageCompleted, record.State)
}

// Two callers with the same key and body would otherwise share one response.
func TestEmptyPrincipalIsRejectedWithACustomKey(t *testing.T) {
	s, handler := newSupervised(t), &counting{status: http.StatusCreated}
	s.KeyFunc = fixedDeliveryID
	s.Principal = func(*http.Request) string { return "" }
	require.Equal(t, http.StatusInternalServerError, s.thrice(s.Wrap(handler)))
	require.Zero(t, handler.runs)
	s.awaitLog("return idempotent.Anonymous")
}
