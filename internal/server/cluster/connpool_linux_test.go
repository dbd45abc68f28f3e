package cluster

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// partitionListener is a listener that can simulate a network partition: the kernel drops all
// packets for its connections without acknowledging them.
type partitionListener struct {
	net.Listener
	mu    sync.Mutex
	conns []*net.TCPConn
}

func (l *partitionListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns = append(l.conns, c.(*net.TCPConn))
	return c, nil
}

func (l *partitionListener) partition(t *testing.T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	dropAll := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}
	for _, c := range l.conns {
		raw, err := c.SyscallConn()
		require.NoError(t, err)
		require.NoError(t, raw.Control(func(fd uintptr) {
			err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &dropAll})
		}))
		if errors.Is(err, unix.EPERM) && os.Geteuid() != 0 {
			t.Skip("this system lets only root attach a filter to a TCP socket")
		}
		require.NoError(t, err)
	}
}

// okServer responds to every call with OK.
type okServer struct {
	kvoncev1.UnimplementedClusterServer
}

func (okServer) Status(context.Context, *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error) {
	return &kvoncev1.StatusResponse{}, nil
}

// After a partition, the kernel's retransmission backoff on an existing connection grows to
// minutes, whereas a new connection works immediately.
func TestPartitionedConnectionIsReplaced(t *testing.T) {
	t.Parallel()
	encrypted := testKeys(t)
	none, err := secure.Load(secure.Files{}, func() bool { return false }, nil)
	require.NoError(t, err)
	for name, keys := range map[string]*secure.Keys{"plain": none, "TLS": encrypted} {
		t.Run(name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			port, server := &partitionListener{Listener: l}, grpc.NewServer(grpc.Creds(keys.Credentials()))
			kvoncev1.RegisterClusterServer(server, okServer{})
			go func() { _ = server.Serve(port) }()
			defer server.Stop()
			config := &Config{DialMap: func(a string) string { return a }, Keys: keys}
			r := newRemotes(nil, config.dialClientPort)
			defer func() { require.NoError(t, r.Close()) }()
			require.Less(t, r.client.silence, pingAfter)
			r.client.silence = 100 * time.Millisecond
			call := func() error {
				ctx, cancel := context.WithTimeout(t.Context(), pingAfter-time.Second)
				defer cancel()
				_, err := r.Status(ctx, l.Addr().String())
				return err
			}
			works := func() bool { return call() == nil }
			require.Eventually(t, works, time.Minute, time.Millisecond)
			port.partition(t)
			err = call()
			require.Error(t, err, "the only connection is partitioned")
			require.NotEqual(t, codes.DeadlineExceeded, status.Code(err), "the TCP timeout must fire before keepalive pings start")
			require.Eventually(t, works, time.Minute, time.Millisecond, "without the TCP timeout this takes about 15 minutes")
		})
	}
}

// testKeys returns the TLS keys of a node at 127.0.0.1.
func testKeys(t *testing.T) *secure.Keys {
	dir := t.TempDir()
	require.NoError(t, certs.Init(dir, "test"))
	require.NoError(t, certs.Issue(dir, "n1", certs.Node, []string{"127.0.0.1"}))
	file := filepath.Join(dir, "n1")
	keys, err := secure.Load(secure.Files{Certificate: file + ".crt", Key: file + ".key", Authority: filepath.Join(dir, certs.AuthorityCertificate)},
		func() bool { return false }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	return keys
}
