package budget

import (
	"net"

	"golang.org/x/sys/unix"
)

const maxUnsentBytes = 32 << 10

// LimitUnsent keeps the kernel from buffering much more for a connection than the client accepts.
// By default, it buffers up to 4 MiB for each stalled client, and that counts toward a container's
// memory limit. Data in transit is not limited, so distant clients are not slowed down. Errors are
// ignored, because the connection works without the limit.
func LimitUnsent(c net.Conn) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes)
		})
	}
}
