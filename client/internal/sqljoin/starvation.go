package sqljoin

import (
	"context"
	"errors"
	"time"
)

// connectionPatience is how long a handler that may be miswired waits for a second connection. If the
// handlers hold all connections of that pool, none will become free.
const connectionPatience = 10 * time.Second

var errStarved = errors.New("a handler has waited 10 s for a connection of a joined pool that cannot join its " +
	"transaction, and the handlers may hold them all; if that pool has the inbox's database, call Process instead " +
	"of both BeginTx and Once, and pass one *sql.DB to both sqlinbox.Open and Join")

// LimitWait calls acquire, which takes a connection of the session's pool. In a handler, it fails the
// attempt instead of waiting forever, unless that pool is known to have another database.
func (s *Session) LimitWait(ctx context.Context, acquire func(context.Context) error) error {
	c := callOf(ctx)
	if c == nil || !c.isRunning() || c.db.HasOtherDatabase(s.pool) {
		return acquire(ctx)
	}
	limited, cancel := context.WithTimeoutCause(ctx, connectionPatience, errStarved)
	defer cancel()
	err := acquire(limited)
	if err != nil && context.Cause(limited) == errStarved {
		return c.reject(errStarved.Error())
	}
	return err
}
