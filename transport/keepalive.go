package transport

import (
	"errors"
	"net"
	"time"
)

// keepAlive configures the probing of idle connections. Linux drops a dead connection after the TCP
// user timeout, and other systems drop it within 11 s.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 2 * time.Second, Count: 3}

// BoundSilence enables TCP keepalive and, on Linux, makes the kernel drop c when sent data remains
// unacknowledged for d. It unwraps connections with a NetConn method, such as TLS connections.
func BoundSilence(c net.Conn, d time.Duration) error {
	for {
		if tcp, ok := c.(*net.TCPConn); ok {
			return errors.Join(tcp.SetKeepAliveConfig(keepAlive), setUserTimeout(tcp, d))
		}
		outer, ok := c.(interface{ NetConn() net.Conn })
		if !ok {
			return nil
		}
		c = outer.NetConn()
	}
}
