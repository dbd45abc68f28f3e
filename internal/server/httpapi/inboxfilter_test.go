package httpapi

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestEmptyFilteredPageLinksToNextPage(t *testing.T) {
	response := readResponse(true)
	response.GetRead().More = true
	response.GetRead().Inbox = &kvoncev1.InboxView{Filtered: true,
		Next: &kvoncev1.InboxCursor{MessageKey: []byte("k"), SinceMs: 7, Fingerprint: []byte{0xab}}}
	for path, want := range map[string]string{
		"/v1/inbox/messages/payments":     `{"messages": [], "next": "/v1/inbox/messages/payments?after=7%2Fk&error=refused"}`,
		"/v1/inbox/dead-letters/payments": `{"dead_letters": [], "next": "/v1/inbox/dead-letters/payments?after=ab%2Fk&error=refused"}`,
	} {
		w := httptest.NewRecorder()
		newAPI(stubNode{response: response}).ServeHTTP(w, httptest.NewRequest(http.MethodGet, path+"?error=refused", nil))
		require.JSONEq(t, want, w.Body.String())
	}
}
