//go:build !linux

package budget

import "net"

// LimitUnsent does nothing on this platform.
func LimitUnsent(net.Conn) {}
