package integration

import (
	"bytes"
	"context"
	"database/sql/driver"
	"errors"
	"net"
	"sync/atomic"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/sqlitedriver"
)

// A handler runs one of these statements to have its connection cut at the next COMMIT.
const (
	cutBeforeCommit = "SELECT 'cut before'"
	cutAfterCommit  = "SELECT 'cut after'"
)

// cuttableConn is a socket that loses either a COMMIT or the response to it.
type cuttableConn struct {
	net.Conn
	cut        string
	committing atomic.Bool
}

// Read loses the response. Write cannot wait for it, because pgx reads concurrently with a slow write.
func (c *cuttableConn) Read(data []byte) (int, error) {
	n, err := c.Conn.Read(data)
	if c.committing.Load() {
		c.Close()
		return c.Conn.Read(data) // returns the error of a closed socket
	}
	return n, err
}

func (c *cuttableConn) Write(data []byte) (int, error) {
	for _, cut := range []string{cutBeforeCommit, cutAfterCommit} {
		if bytes.Contains(data, []byte(cut)) {
			c.cut = cut
		}
	}
	if c.cut == "" || !bytes.HasSuffix(bytes.ToUpper(bytes.TrimRight(data, "\x00")), []byte("COMMIT")) {
		return c.Conn.Write(data)
	}
	if c.cut == cutAfterCommit {
		c.committing.Store(true)
		return c.Conn.Write(data)
	}
	return len(data), c.Close()
}

// sqliteConnector opens connections that fail in the same way, although SQLite has no socket.
type sqliteConnector string

func (sqliteConnector) Driver() driver.Driver { return sqlitedriver.New() }

func (c sqliteConnector) Connect(context.Context) (driver.Conn, error) {
	conn, err := c.Driver().Open(string(c))
	if err != nil {
		return nil, err
	}
	return &sqliteConn{fullConn: conn.(fullConn)}, nil
}

type fullConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ExecerContext
	driver.QueryerContext
}

type sqliteConn struct {
	fullConn
	driver.Tx
	cut string
}

func (c *sqliteConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	if query == cutBeforeCommit || query == cutAfterCommit {
		c.cut = query
	}
	return c.fullConn.ExecContext(ctx, query, args)
}

func (c *sqliteConn) BeginTx(ctx context.Context, options driver.TxOptions) (_ driver.Tx, err error) {
	c.Tx, err = c.fullConn.BeginTx(ctx, options)
	return c, err
}

func (c *sqliteConn) Commit() error {
	switch c.cut {
	case cutBeforeCommit:
		return driver.ErrBadConn
	case cutAfterCommit:
		return errors.Join(c.Tx.Commit(), driver.ErrBadConn)
	}
	return c.Tx.Commit()
}
