package sqlrequest

import (
	"context"
	"database/sql"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

const writeTime = 20 * time.Millisecond

// sqliteFile counts the requests that hold its write lock.
type sqliteFile struct {
	pool    *sql.DB
	writers atomic.Int64
}

func (f *sqliteFile) openStore(t *testing.T) *Store {
	return &Store{DB: sqldb.DB{Pool: f.pool, Dialect: sqldb.SQLite}, Runner: runnerFunc(func(context.Context, Request) error {
		assert.EqualValues(t, 1, f.writers.Add(1))
		time.Sleep(writeTime)
		f.writers.Add(-1)
		return nil
	})}
}

func TestSQLiteRequestsLeaveGapsForOtherWriters(t *testing.T) {
	for inboxes := 1; inboxes <= 2; inboxes++ {
		synctest.Test(t, func(t *testing.T) {
			file := sqliteFile{pool: new(sql.DB)}
			var callers sync.WaitGroup
			defer callers.Wait()
			for range inboxes {
				s := file.openStore(t)
				callers.Go(func() {
					for range 500 {
						assert.NoError(t, apply(s))
					}
				})
			}
			time.Sleep(time.Millisecond) // No poll coincides with the end of a request.
			for range 5 {
				for start := time.Now(); file.writers.Load() > 0; time.Sleep(100 * time.Millisecond) {
					require.Less(t, time.Since(start), 1200*time.Millisecond)
				}
				time.Sleep(330 * time.Millisecond)
			}
		})
	}
}

func TestSQLiteRequestsDoNotPauseIfTheLockIsOftenFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := (&sqliteFile{pool: new(sql.DB)}).openStore(t)
		for range 500 {
			start := time.Now()
			require.NoError(t, apply(s))
			require.Equal(t, writeTime, time.Since(start))
			time.Sleep(writeTime / 2)
		}
	})
}
