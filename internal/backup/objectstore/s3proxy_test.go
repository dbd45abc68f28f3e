package objectstore_test

import (
	"context"
	"net"
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// behindProxy makes the mock's server the proxy of its store.
func behindProxy(m *mock) *mock {
	proxy := &url.URL{Scheme: "http", Host: "127.0.0.1:2", User: url.UserPassword("ada", "hunter2")}
	dial := func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		m.conns <- server
		return client, nil
	}
	objectstore.SetTransport(m.Store, &http.Transport{Proxy: http.ProxyURL(proxy), DialContext: dial})
	return m
}

func TestErrorsNameTheProxy(t *testing.T) {
	for _, endpoint := range []string{mockEndpoint, "https://127.0.0.1:1"} {
		for _, status := range []int{http.StatusForbidden, http.StatusProxyAuthRequired, http.StatusBadGateway} {
			synctest.Test(t, func(t *testing.T) {
				deny := func(w http.ResponseWriter, _ *http.Request, _ int) { http.Error(w, "<html></html>", status) }
				m := behindProxy(newMock(t, deny, "AWS_ENDPOINT_URL_S3="+endpoint))
				for name, operation := range operations(m) {
					err := operation(t.Context())
					require.ErrorContains(t, err, "through the proxy 127.0.0.1:2", name)
					require.ErrorContains(t, err, http.StatusText(status), name)
					require.ErrorContains(t, err, endpoint, name)
					require.NotContains(t, err.Error(), "hunter2", name)
				}
			})
		}
	}
}

func TestDenialByTheStoreIsNotBlamedOnTheProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		deny := func(w http.ResponseWriter, _ *http.Request, _ int) {
			writeError(w, http.StatusForbidden, "AccessDenied", "")
		}
		for name, operation := range operations(behindProxy(newMock(t, deny))) {
			err := operation(t.Context())
			require.ErrorIs(t, err, objectstore.ErrDenied, name)
			require.NotContains(t, err.Error(), "proxy", name)
		}
	})
}
