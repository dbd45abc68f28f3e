package sqldb

import (
	"context"
	"database/sql"
	"time"
)

const (
	slowConnect      = 500 * time.Millisecond
	idlePollInterval = 20 * time.Millisecond
	// beginPatience is how long the start of a transaction may take before it is overdue.
	beginPatience = 10 * time.Second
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

// beginOnLiveConn starts again if the driver's ping or BEGIN gets no response, as when a proxy has
// silently dropped the connection. A full pool, a slow login and PgBouncer's queue look the same, so
// that is never an error, and the limit doubles. Call cancel after the transaction has ended.
func (d DB) beginOnLiveConn(
	ctx context.Context, isolation sql.IsolationLevel,
) (conn *sql.Conn, tx *sql.Tx, cancel context.CancelFunc, err error) {
	if d.Dialect == SQLite { // It has no network, and its BEGIN can wait for a lock.
		conn, tx, err = d.begin(ctx, sql.LevelDefault, new(waiter))
		return conn, tx, func() {}, err
	}
	for limit := beginPatience; ; limit *= 2 {
		attempt, cancel := context.WithCancel(ctx) // A deadline would apply to the whole transaction.
		w := d.stalls.watch(limit, cancel)
		conn, tx, err = d.begin(attempt, isolation, w)
		inTime := w.stop()
		if inTime && err == nil {
			return conn, tx, cancel, nil
		}
		cancel()
		if inTime {
			return nil, nil, nil, err
		}
		if err == nil {
			conn.Close() // The cancellation rolls back.
		}
		d.discardIdle(ctx)
	}
}

func (d DB) begin(ctx context.Context, isolation sql.IsolationLevel, w *waiter) (*sql.Conn, *sql.Tx, error) {
	conn, err := d.Conn(ctx)
	if err != nil {
		return nil, nil, err
	}
	var sent time.Time
	trial := d.stalls.latest.Load()
	if trial != nil {
		trial.connected.Store(true)
		w.connectedIn.Store(trial)
		sent = time.Now()
	}
	tx, err := conn.BeginTx(ctx, &sql.TxOptions{Isolation: isolation})
	if err != nil {
		discard(conn) // A standby rejects even the start of a serializable transaction.
		return nil, nil, err
	}
	if trial != nil && time.Since(sent) < promptBegin {
		trial.answered.Store(true)
	}
	return conn, tx, nil
}

// discardIdle closes the idle connections, each of which could otherwise cost another wait.
func (d DB) discardIdle(ctx context.Context) {
	for left := d.Pool.Stats().Idle; left > 0; left = min(left-1, d.Pool.Stats().Idle) {
		brief, cancel := context.WithTimeout(ctx, idlePollInterval) // An interrupted ping closes one too.
		if conn, err := d.Pool.Conn(brief); err == nil {
			discard(conn)
		}
		cancel()
	}
}
