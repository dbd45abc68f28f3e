package engine_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

// Connecting to the HTTP port instead of the gRPC client port returns an error that explains the
// mistake.
func TestConnectingToHTTPPortExplainsTheMistake(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	address := server.Listener.Addr().String()
	c, err := Open(t.Context(), WithEndpoints(address))
	require.NoError(t, err)
	defer c.Close(t.Context())
	_, err = c.Status(t.Context(), address)
	require.ErrorContains(t, err, "UNAVAILABLE: the endpoint does not speak gRPC: use a node's client port")
}

func TestOpenRejectsMalformedToken(t *testing.T) {
	for _, text := range []string{"user root\ntoken kvonce_A", "“kvonce_A”", "\xff\xfek\x00"} {
		_, err := Open(t.Context(), WithToken(text))
		require.ErrorContains(t, err, "malformed token")
		require.NotContains(t, err.Error(), "kvonce_A")
	}
}
