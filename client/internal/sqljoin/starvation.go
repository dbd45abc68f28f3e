package sqljoin

import (
	"context"
	"errors"
	"time"
)

// connectionPatience is how long a handler waits for a second connection before its pool is examined.
const connectionPatience = 10 * time.Second

var errStarved = errors.New("a handler has waited 10 s for a connection of a joined pool that cannot join its " +
	"transaction, and the handlers may hold them all; if that pool has the inbox's database, call Process instead " +
	"of both BeginTx and Once, and pass one *sql.DB to both sqlinbox.Open and Join")

// PoolUsage distinguishes a deadlocked pool from one that is only busy, or cannot connect.
type PoolUsage struct {
	Full bool
	// Progress changes whenever a wait for a connection ends.
	Progress int64
}

// sqlUsage is never full for another *sql.DB than the inbox's, whose connections no handler holds.
func (s *Session) sqlUsage(c *Call) PoolUsage {
	stats := s.pool.Stats()
	full := stats.MaxOpenConnections > 0 && stats.InUse >= stats.MaxOpenConnections
	return PoolUsage{Full: full && s.pool == c.db.Pool, Progress: int64(stats.WaitDuration)}
}

func (s *Session) usage(c *Call) PoolUsage {
	if s.Usage != nil {
		return s.Usage()
	}
	return s.sqlUsage(c)
}

// LimitWait calls acquire, which takes a connection of the session's pool. If a handler waits while
// that pool stays full and hands out nothing, the attempt fails instead of waiting forever.
func (s *Session) LimitWait(ctx context.Context, acquire func(context.Context) error) error {
	c := callOf(ctx)
	if c == nil || !c.isRunning() || c.db.HasOtherDatabase(s.pool) {
		return acquire(ctx)
	}
	waiting, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go s.watchPool(waiting, c, cancel)
	err := acquire(waiting)
	if err != nil && context.Cause(waiting) == errStarved {
		return c.reject(errStarved.Error())
	}
	return err
}

func (s *Session) watchPool(waiting context.Context, c *Call, cancel context.CancelCauseFunc) {
	for {
		before := s.usage(c)
		select {
		case <-waiting.Done():
			return
		case <-time.After(connectionPatience):
		}
		c.db.WarnOnce(errStarved.Error())
		if now := s.usage(c); now.Full && now.Progress == before.Progress {
			cancel(errStarved)
		}
	}
}
