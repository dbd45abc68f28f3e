package sqlserver

import (
	"bytes"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// Proxy forwards TCP connections to a server, and can silence them. It then discards their data and
// keeps both ends open, so that neither TCP nor the server notices. New connections still work.
type Proxy struct {
	Addr string

	mu       sync.Mutex
	triggers []string
	silences int
	servers  map[net.Conn]int // the number of silences before each connection
}

// StartProxy forwards to a Unix socket until the test ends.
func StartProxy(t testing.TB, socket string) *Proxy {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	p := &Proxy{Addr: listener.Addr().String(), servers: map[net.Conn]int{}}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go p.serve(client, socket, t.Context().Done())
		}
	}()
	return p
}

// SilenceAt silences all connections once clients have sent these lowercase texts in this order, in
// any case. The last one is not forwarded. An empty text matches any request.
func (p *Proxy) SilenceAt(texts ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.triggers = texts
}

// Silences returns how often the proxy has silenced its connections.
func (p *Proxy) Silences() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.silences
}

// CloseSilent closes the server's end of the silent connections, which releases their locks.
func (p *Proxy) CloseSilent() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for server, silences := range p.servers {
		if silences < p.silences {
			server.Close()
		}
	}
}

func (p *Proxy) serve(client net.Conn, socket string, done <-chan struct{}) {
	defer client.Close()
	server, err := net.Dial("unix", socket)
	if err != nil {
		return
	}
	defer server.Close()
	p.mu.Lock()
	silences := p.silences
	p.servers[server] = silences
	p.mu.Unlock()
	go p.forward(server, client, silences, p.inspect)
	go p.forward(client, server, silences, func([]byte) {})
	<-done
}

func (p *Proxy) forward(to, from net.Conn, silences int, inspect func([]byte)) {
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			break
		}
		if inspect(buffer[:n]); p.Silences() == silences {
			_, _ = to.Write(buffer[:n]) // The other direction notices a closed connection.
		}
	}
	if p.Silences() == silences {
		to.Close()
	}
}

func (p *Proxy) inspect(request []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.triggers) == 0 || !bytes.Contains(bytes.ToLower(request), []byte(p.triggers[0])) {
		return
	}
	if p.triggers = p.triggers[1:]; len(p.triggers) == 0 {
		p.silences++
	}
}
