package secure

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
)

// ServeHTTP serves both HTTPS and plaintext HTTP on one listener. While TLS is required, plaintext
// requests get an error response stating that the port requires HTTPS.
func (k *Keys) ServeHTTP(s *http.Server, l net.Listener) error {
	next, message := s.Handler, "This port requires HTTPS"
	if k.noCertificate() {
		message += noCertificateHint
	}
	connContext := s.ConnContext
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if connContext != nil {
			ctx = connContext(ctx, c.(*lazyTLSConn).Conn)
		}
		return context.WithValue(ctx, connKey{}, c)
	}
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connKey{}).(*lazyTLSConn); ok && !k.Allows(c.current()) {
			http.Error(w, message+".", http.StatusBadRequest)
			return
		} else if ok {
			r.TLS = c.state()
		}
		next.ServeHTTP(w, r)
	})
	defer k.handshakes.dropWaiting(httpPort) // A shutdown would wait for them.
	return s.Serve(httpListener{l, k})
}

// connKey is the context key for a request's connection.
type connKey struct{}

type httpListener struct {
	net.Listener
	keys *Keys
}

// Accept implements net.Listener. The TLS handshake is deferred to the first read, so that it runs
// in the connection's own goroutine.
func (l httpListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &lazyTLSConn{Conn: c, keys: l.keys}, nil
}

// lazyTLSConn detects TLS or plaintext on its first read.
type lazyTLSConn struct {
	net.Conn
	keys     *Keys
	once     sync.Once
	err      error
	detected atomic.Pointer[net.Conn]
}

// Read implements net.Conn.
func (u *lazyTLSConn) Read(b []byte) (int, error) {
	u.once.Do(func() {
		c, err := u.keys.accept(u.Conn, func() *tls.Config { return u.keys.clientPortConfig(httpPort) })
		u.keys.logRejection(c, err)
		u.err = err
		u.detected.Store(&c)
	})
	if u.err != nil {
		return 0, u.err
	}
	return u.current().Read(b)
}

// current returns the TLS or plaintext connection that the first read selected. Before the first
// read, it returns the raw connection. An HTTP server always reads before it writes.
func (u *lazyTLSConn) current() net.Conn {
	if c := u.detected.Load(); c != nil {
		return *c
	}
	return u.Conn
}

// state returns the TLS connection state, or nil for a plaintext connection.
func (u *lazyTLSConn) state() *tls.ConnectionState {
	if c, ok := u.current().(*tls.Conn); ok {
		s := c.ConnectionState()
		return &s
	}
	return nil
}

// Write implements net.Conn.
func (u *lazyTLSConn) Write(b []byte) (int, error) { return u.current().Write(b) }

// Close implements net.Conn.
func (u *lazyTLSConn) Close() error { return u.current().Close() }
