package sqldb

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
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

func (c *slowConn) Prepare(string) (driver.Stmt, error)    { return nil, driver.ErrBadConn }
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
				db := New(sql.OpenDB(&connector), c.dialect, "test", slog.New(slog.DiscardHandler))
				defer db.Pool.Close()
				fillPool(t, db.Pool, poolSize, c.held)
				connector = c.fresh
				ctx, cancel := context.WithTimeout(t.Context(), c.within+time.Second)
				defer cancel()
				require.NoError(t, db.Transact(ctx, Housekeeping, func(*sql.Conn, *sql.Tx) error { return nil }))
				time.Sleep(time.Second) // The watchers can sleep once more.
				require.Zero(t, db.Pool.Stats().InUse)
			})
		})
	}
}

// pooler counts its connections. The new ones respond to BEGIN from the time of resume.
type pooler struct {
	delays
	resume time.Time
	opened atomic.Int64
}

func (p *pooler) Connect(context.Context) (driver.Conn, error) {
	p.opened.Add(1)
	time.Sleep(time.Millisecond)
	conn := &slowConn{delays: p.delays}
	if !p.resume.IsZero() {
		conn.delays = delays{begin: time.Until(p.resume), commit: time.Minute}
	}
	return conn, nil
}

func TestOverdueTransactionsFollowOnlyASuccessfulReplacement(t *testing.T) {
	const poolSize, pausedFor = 8, 100 * time.Second
	for name, c := range map[string]struct {
		old           delays
		callers       int
		paused, after time.Duration
		replaced      int64
	}{
		"paused at BEGIN":    {delays{begin: time.Hour}, poolSize, pausedFor, 60 * time.Second, 2},
		"paused at the ping": {delays{ping: time.Hour}, poolSize, pausedFor, 60 * time.Second, 2},
		"paused, full pool":  {delays{ping: time.Hour}, 2 * poolSize, pausedFor, 60 * time.Second, 2},
		"dropped":            {delays{begin: time.Hour}, poolSize, 0, 12 * time.Second, poolSize},
		"dropped, full pool": {delays{ping: time.Hour}, 2 * poolSize, 0, 17 * time.Second, poolSize},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log strings.Builder
				connector := &pooler{delays: c.old}
				db := New(sql.OpenDB(connector), MySQL, "test", slog.New(slog.NewTextHandler(&log, nil)))
				defer db.Pool.Close()
				fillPool(t, db.Pool, poolSize, 0)
				connector.resume = time.Now().Add(c.paused)
				ctx, cancel := context.WithCancel(t.Context())
				var callers sync.WaitGroup
				for range c.callers {
					callers.Go(func() { _ = db.Transact(ctx, Housekeeping, func(*sql.Conn, *sql.Tx) error { return nil }) })
				}
				time.Sleep(c.after)
				assert.Equal(t, c.replaced, connector.opened.Load()-poolSize)
				cancel()
				callers.Wait()
				time.Sleep(time.Second)
				synctest.Wait()
				require.Contains(t, log.String(), "a transaction has not begun")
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
