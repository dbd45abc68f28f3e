package sqldb

import (
	"context"
	"database/sql"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

var withHandler = TxOptions{HasHandler: true}

func doNothing(*sql.Conn, *sql.Tx) error { return nil }

// startHandlers returns how many of the handlers have started. They end when finish is closed.
func startHandlers(t *testing.T, db DB, handlers int, finish <-chan struct{}) *atomic.Int64 {
	started := new(atomic.Int64)
	for range handlers {
		go func() {
			assert.NoError(t, db.Transact(t.Context(), withHandler, func(*sql.Conn, *sql.Tx) error {
				started.Add(1)
				<-finish
				return nil
			}))
		}()
	}
	synctest.Wait()
	return started
}

func TestHandlersLeaveOneConnectionOfALimitedPool(t *testing.T) {
	const handlers = 20
	for name, c := range map[string]struct{ limit, driverLimit, running int }{
		"no limit":             {running: handlers},
		"one connection":       {limit: 1, running: 1},
		"two connections":      {limit: 2, running: 1},
		"16 connections":       {limit: 16, running: 15},
		"limit raised by one":  {limit: 17, running: 16},
		"driver's limit":       {driverLimit: 4, running: 3},
		"lower driver's limit": {limit: 10, driverLimit: 4, running: 3},
		"lower own limit":      {limit: 4, driverLimit: 10, running: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := New(sql.OpenDB(&delays{}), SQLite, "test", slog.New(slog.DiscardHandler))
				defer db.Pool.Close()
				db.Pool.SetMaxOpenConns(100)
				require.NoError(t, db.Transact(t.Context(), withHandler, doNothing))

				db.Pool.SetMaxOpenConns(c.limit)
				SetDriverLimit(db.Pool, c.driverLimit)
				finish := make(chan struct{})
				started := startHandlers(t, db, handlers, finish)
				assert.EqualValues(t, c.running, started.Load())
				close(finish)
				synctest.Wait()
				assert.EqualValues(t, handlers, started.Load())
			})
		})
	}
}

func TestLongWaitForASlotIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log lockedbuffer.Buffer
		db := New(sql.OpenDB(&delays{}), SQLite, "test", slog.New(slog.NewTextHandler(&log, nil)))
		defer db.Pool.Close()
		db.Pool.SetMaxOpenConns(2)
		finish := make(chan struct{})
		startHandlers(t, db, 3, finish)
		assert.NoError(t, db.Transact(t.Context(), Housekeeping, doNothing), "the free connection is usable")
		assert.Empty(t, log.String())

		ctx, cancel := context.WithTimeout(t.Context(), 2*slotPatience)
		defer cancel()
		err := db.Transact(ctx, withHandler, doNothing)
		assert.ErrorIs(t, err, consume.ErrUnavailable)
		assert.Equal(t, consume.NotApplied, consume.OutcomeOf(err))
		assert.Equal(t, 1, strings.Count(log.String(), "a handler is waiting to start"))
		close(finish)
		time.Sleep(time.Second)
	})
}

func TestLimitInAConnectionString(t *testing.T) {
	for connString, limit := range map[string]int64{
		"postgres://app@localhost/shop?pool_max_conns=10":                 10,
		"postgres://app@localhost/shop?sslmode=disable&pool_max_conns=17": 17,
		"pool_max_conns = '4' host=localhost":                             4,
		"host=localhost pool_max_conn_lifetime=1h":                        0,
	} {
		require.Equal(t, limit, limitIn(connString), connString)
	}
}
