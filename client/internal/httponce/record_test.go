package httponce

import (
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

// A handler may write a header name in upper or lower case, and HTTP parsers treat all such
// spellings as equal.
func TestCookiesAreNotStored(t *testing.T) {
	for _, name := range []string{"Set-Cookie", "set-cookie", "SET-COOKIE"} {
		r := NewResponse(httptest.NewRecorder())
		r.Header()[name] = []string{"session=secret"}
		r.Header().Set("Location", "/charges/17")
		require.NotContains(t, string(r.Record(10)), "secret")
		require.Contains(t, string(r.Record(10)), "/charges/17")
	}
}
