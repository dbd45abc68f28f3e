package sqldb

import (
	"context"
	"database/sql"
	"time"
)

const (
	slowConnect      = 500 * time.Millisecond
	idlePollInterval = 20 * time.Millisecond
)

// Conn takes a connection from the pool. Once database/sql has asked the driver for a new one, it
// ignores those that become idle. If the driver has a pool of its own, as with pgx's OpenDBFromPool,
// it may be waiting for exactly those, so Conn then starts again.
func (d DB) Conn(ctx context.Context) (*sql.Conn, error) {
	if d.Dialect != Postgres {
		return d.Pool.Conn(ctx)
	}
	for {
		attempt, cancel := context.WithCancel(ctx)
		watcher := time.AfterFunc(slowConnect, func() {
			for attempt.Err() == nil && d.Pool.Stats().Idle == 0 {
				time.Sleep(idlePollInterval)
			}
			cancel()
		})
		conn, err := d.Pool.Conn(attempt)
		interrupted := attempt.Err() != nil && ctx.Err() == nil
		watcher.Stop()
		cancel()
		if err == nil || !interrupted {
			return conn, err
		}
	}
}
