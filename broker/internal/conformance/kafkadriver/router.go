package kafkadriver

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// startRouter puts several brokers behind one address, so that one proxy can cut a worker off from
// all of them. A connection starts with the port of the broker that the client wants. The router
// echoes it once it is connected, so that a dead broker causes a dial error, as it would directly.
func startRouter(t testing.TB, ports []int) (addr string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, listener.Close()) })
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go route(client, ports)
		}
	}()
	return listener.Addr().String()
}

func route(client net.Conn, ports []int) {
	defer client.Close()
	var wanted uint16
	if binary.Read(client, binary.BigEndian, &wanted) != nil {
		return
	}
	if slices.Contains(ports, int(wanted)) { // any other port is the seed, for which any broker will do
		ports = []int{int(wanted)}
	}
	for _, port := range ports {
		if broker, err := net.Dial("tcp", freeport.Address(port)); err == nil {
			_ = binary.Write(client, binary.BigEndian, wanted) // a failure also ends the copies
			go copyAndClose(broker, client)
			copyAndClose(client, broker)
			return
		}
	}
}

func copyAndClose(to, from net.Conn) {
	defer to.Close()
	_, _ = io.Copy(to, from) // either side may be killed
}

// dialRouter sends every connection to addr, which leads to a router.
func dialRouter(addr string) kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, network, broker string) (net.Conn, error) {
		target, err := netip.ParseAddrPort(broker)
		if err != nil {
			return nil, err
		}
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
		port := target.Port()
		if binary.Write(conn, binary.BigEndian, port) != nil || binary.Read(conn, binary.BigEndian, &port) != nil {
			_ = conn.Close()
			return nil, &net.OpError{Op: "dial", Net: network, Addr: net.TCPAddrFromAddrPort(target), Err: errRefused}
		}
		return conn, nil
	})
}

var errRefused = os.NewSyscallError("connect", syscall.ECONNREFUSED)
