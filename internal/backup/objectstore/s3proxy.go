package objectstore

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
)

// proxyStatuses are those with which a proxy reports that it has not forwarded a request.
var proxyStatuses = []int{
	http.StatusForbidden, http.StatusProxyAuthRequired,
	http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
}

// proxyNamingTransport adds the environment's proxy to the error of a request that went through it.
// The libraries would report the proxy's failure as the store's.
type proxyNamingTransport struct{ transport *http.Transport }

func (t proxyNamingTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.transport.RoundTrip(request)
	proxy := t.proxyFor(request)
	if proxy == "" {
		return response, err
	}
	if err == nil && isFromProxy(request, response) {
		_ = response.Body.Close() // the request has already failed
		err = errors.New(response.Status)
	}
	if err != nil {
		return nil, fmt.Errorf("through the proxy %s: %w", proxy, err)
	}
	return response, nil
}

// proxyFor returns the host of the request's proxy without its credentials, or "".
func (t proxyNamingTransport) proxyFor(request *http.Request) string {
	if t.transport.Proxy == nil {
		return ""
	}
	proxy, err := t.transport.Proxy(request)
	if err != nil || proxy == nil {
		return ""
	}
	return proxy.Host
}

// isFromProxy recognizes a proxy's error page. With TLS, a proxy can fail only the connection.
func isFromProxy(request *http.Request, response *http.Response) bool {
	mayBeFromProxy := request.URL.Scheme == "http" && slices.Contains(proxyStatuses, response.StatusCode)
	return mayBeFromProxy && rootElement(response) != "Error"
}
