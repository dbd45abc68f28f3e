package kvpgx

import (
	"context"
	"net"
	"time"

	"github.com/jackc/pgx/v5"
)

// LimitReads makes config close a connection when the server has not responded within the timeout.
// pgx has no read timeout of its own, so a statement or a commit would otherwise wait for a dead host
// until the kernel gives up. The timeout must exceed your longest statement. If it is not positive,
// there is no limit.
//
// Call it before you open the pool. With pgxpool, pass its ConnConfig. Use another configuration for
// connections that wait for notifications.
func LimitReads(config *pgx.ConnConfig, timeout time.Duration) {
	if timeout <= 0 {
		return
	}
	dial := config.DialFunc
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return limitedConn{Conn: conn, timeout: timeout}, nil
	}
}

type limitedConn struct {
	net.Conn
	timeout time.Duration
}

// Read uses a timer, because a deadline would replace those of pgx.
func (c limitedConn) Read(data []byte) (int, error) {
	timer := time.AfterFunc(c.timeout, func() { _ = c.Close() })
	defer timer.Stop()
	return c.Conn.Read(data)
}
