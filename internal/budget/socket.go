package budget

import "net"

// Listener calls LimitUnsent for each connection that it accepts.
type Listener struct{ net.Listener }

// Accept implements net.Listener.
func (l Listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		LimitUnsent(c)
	}
	return c, err
}
