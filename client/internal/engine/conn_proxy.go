package engine

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

// proxyFor returns the host of the proxy that the environment selects for a node, or "". It asks as
// gRPC does, whose errors omit the proxy.
func proxyFor(addr string) string {
	if typed.Loopback(addr) {
		return ""
	}
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: addr}})
	if err != nil || proxy == nil {
		return ""
	}
	return proxy.Host // The rest of the URL may have credentials.
}

// proxySuffix returns the text to append to the message of a failed connection, or "" if the client
// reaches all of the addresses directly.
func (l *lookups) proxySuffix(addrs []string) string {
	isDirect := func(addr string) bool { return proxyFor(addr) == "" }
	proxied := slices.DeleteFunc(slices.Clone(addrs), isDirect)
	if len(proxied) == 0 || l.bypassesProxy.Load() {
		return ""
	}
	return fmt.Sprintf("; the client connects to %s through the proxy %s (HTTPS_PROXY)",
		strings.Join(proxied, ", "), proxyFor(proxied[0]))
}

// routeSuffix returns the text that names the lookups and the proxy on which a connection to a known
// node depends.
func (e *engine) routeSuffix() string {
	return e.lookups.suffix() + e.lookups.proxySuffix(distinct(e.endpoints.configured, e.endpoints.learned))
}

func (d *Driver) routeSuffix() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.engine.routeSuffix()
}

// nameProxy adds the proxy to the error of a query that found the nodes at addrs unavailable.
func (d *Driver) nameProxy(err *Error, addrs []string) *Error {
	if err.Code == consume.CodeUnavailable {
		err.Message += d.engine.lookups.proxySuffix(addrs)
	}
	return err
}
