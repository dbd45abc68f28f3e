//go:build !linux

package transport

import (
	"net"
	"time"
)

// setUserTimeout does nothing on systems without TCP_USER_TIMEOUT. Deadlines and keepalive still
// apply.
func setUserTimeout(*net.TCPConn, time.Duration) error { return nil }
