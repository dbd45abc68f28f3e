package conformance

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/proxy"
)

// Proxy is a TCP proxy that can disconnect clients from a broker.
type Proxy struct {
	tcp *proxy.Proxy
}

// NewProxy forwards connections to addr until the test finishes.
func NewProxy(t testing.TB, addr string) *Proxy {
	tcp, err := proxy.New("127.0.0.1:0", addr)
	require.NoError(t, err)
	stopped := make(chan error, 1)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { stopped <- tcp.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-stopped)
	})
	return &Proxy{tcp}
}

// Addr returns the proxy's host and port.
func (p *Proxy) Addr() string { return p.tcp.Addr() }

// Cut rejects new connections and resets the open ones. It returns the number of connections that
// it reset.
func (p *Proxy) Cut() int {
	p.tcp.Refuse(true)
	return p.tcp.ResetAll()
}

// Restore accepts connections again.
func (p *Proxy) Restore() { p.tcp.Heal() }
