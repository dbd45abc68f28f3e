// Package localadmin provides the Unix socket that the "kvnode admin" command uses. The socket is
// in the data directory.
package localadmin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// Socket is the name of the socket within a data directory.
const Socket = "admin.sock"

// maxPathBytes is the longest socket path that all systems support. On BSD, sockaddr_un holds 104
// bytes including the terminating zero.
const maxPathBytes = 103

// procFDDir is where Linux exposes open files. Tests change it to simulate other systems.
var procFDDir = "/proc/self/fd"

// Listen listens on the socket in a data directory. The caller must hold the directory's lock,
// because Listen removes any existing socket as stale.
func Listen(dir string) (net.Listener, error) {
	if err := os.Remove(filepath.Join(dir, Socket)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("admin socket: %w", err)
	}
	path, done, err := shortPath(dir)
	if err != nil {
		return nil, err
	}
	defer done()
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("admin socket: %w", err)
	}
	// If the path goes through a file descriptor or symbolic link, it is no longer valid when the
	// listener is closed. In that case, the next call to Listen removes the socket.
	l.(*net.UnixListener).SetUnlinkOnClose(path == filepath.Join(dir, Socket))
	return l, nil
}

// Dial connects to the node that is running in a data directory. The caller closes the connection.
func Dial(dir string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///localhost", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return connect(ctx, dir) }))
}

// HTTPClient returns a client that sends every request to the node that is running in a data
// directory, whatever the host in the URL.
func HTTPClient(dir string) *http.Client {
	return &http.Client{Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return connect(ctx, dir) }}}
}

func connect(ctx context.Context, dir string) (net.Conn, error) {
	path, done, err := shortPath(dir)
	if err != nil {
		return nil, err
	}
	defer done()
	return (&net.Dialer{}).DialContext(ctx, "unix", path)
}

// shortPath returns a path to the socket that fits in maxPathBytes. If the directory's path is too
// long, the returned path goes through an open file descriptor, or through a symbolic link on
// systems that do not expose descriptors as files. The returned function releases the descriptor or
// link.
func shortPath(dir string) (path string, done func(), err error) {
	path = filepath.Join(dir, Socket)
	if len(path) <= maxPathBytes {
		return path, func() {}, nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return "", nil, fmt.Errorf("admin socket: %w", err)
	}
	short := filepath.Join(procFDDir, strconv.Itoa(int(d.Fd())))
	if _, err := os.Stat(short); err != nil {
		_ = d.Close()
		return symlinkPath(dir)
	}
	return filepath.Join(short, Socket), func() { _ = d.Close() }, nil
}

// symlinkPath returns a path to the socket through a symbolic link in a private temporary
// directory.
func symlinkPath(dir string) (path string, done func(), err error) {
	if dir, err = filepath.Abs(dir); err != nil {
		return "", nil, fmt.Errorf("admin socket: %w", err)
	}
	temp, err := os.MkdirTemp("", "kv")
	if err != nil {
		return "", nil, fmt.Errorf("admin socket: %w", err)
	}
	done = func() { _ = os.RemoveAll(temp) } // RemoveAll does not follow the link
	link := filepath.Join(temp, "d")
	if path = filepath.Join(link, Socket); len(path) > maxPathBytes {
		err = fmt.Errorf("its path exceeds %d bytes; use a shorter data directory or TMPDIR", maxPathBytes)
	} else {
		err = os.Symlink(dir, link)
	}
	if err != nil {
		done()
		return "", nil, fmt.Errorf("admin socket in %s: %w", dir, err)
	}
	return path, done, nil
}
