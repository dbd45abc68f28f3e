package sqldb

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// delays is a connector, and says how long each step of its new connections takes.
type delays struct {
	driver.Connector
	connect, ping, begin, commit time.Duration
}

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return driver.ErrBadConn
	}
}

func (d *delays) Connect(ctx context.Context) (driver.Conn, error) {
	return &slowConn{delays: *d}, pause(ctx, d.connect)
}

// slowConn commits with the context of BeginTx, like pgx.
type slowConn struct {
	driver.Conn
	delays
	ctx context.Context
}

func (c *slowConn) BeginTx(ctx context.Context, _ driver.TxOptions) (driver.Tx, error) {
	c.ctx = ctx
	return c, pause(ctx, c.begin)
}

func (c *slowConn) ResetSession(ctx context.Context) error { return pause(ctx, c.ping) }
func (c *slowConn) Commit() error                          { return pause(c.ctx, c.commit) }
func (c *slowConn) Rollback() error                        { return nil }
func (c *slowConn) Close() error                           { return nil }

func TestTransactReplacesSilentConnectionsAndWaitsForSlowOnes(t *testing.T) {
	const never, slow, poolSize = 1000 * time.Hour, 100 * time.Second, 50
	for name, c := range map[string]struct {
		dialect      string
		old, fresh   delays
		held, within time.Duration
	}{
		"silent pings":    {dialect: Postgres, old: delays{ping: never}, within: 15 * time.Second},
		"silent BEGIN":    {dialect: MySQL, old: delays{begin: never}, within: 15 * time.Second},
		"queued BEGIN":    {dialect: Postgres, old: delays{begin: slow}, fresh: delays{begin: slow}, within: 3 * slow},
		"slow login":      {dialect: MySQL, old: delays{begin: never}, fresh: delays{connect: slow}, within: 3 * slow},
		"full pool":       {dialect: Postgres, held: slow, within: slow},
		"slow commit":     {dialect: Postgres, old: delays{commit: slow}, within: slow},
		"BEGIN IMMEDIATE": {dialect: SQLite, old: delays{begin: slow}, fresh: delays{begin: never}, within: slow},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				connector := c.old
				db := DB{Pool: sql.OpenDB(&connector), Dialect: c.dialect}
				defer db.Pool.Close()
				fillPool(t, db.Pool, poolSize, c.held)
				connector = c.fresh
				ctx, cancel := context.WithTimeout(t.Context(), c.within+time.Second)
				defer cancel()
				require.NoError(t, db.Transact(ctx, Housekeeping, func(*sql.Conn, *sql.Tx) error { return nil }))
				synctest.Wait()
				require.Zero(t, db.Pool.Stats().InUse)
			})
		})
	}
}

// fillPool opens all connections of the pool, which become idle after held.
func fillPool(t *testing.T, pool *sql.DB, size int, held time.Duration) {
	pool.SetMaxOpenConns(size)
	pool.SetMaxIdleConns(size)
	for range size {
		conn, err := pool.Conn(t.Context())
		require.NoError(t, err)
		time.AfterFunc(time.Second+held, func() { conn.Close() })
	}
	time.Sleep(time.Second)
	synctest.Wait()
}
