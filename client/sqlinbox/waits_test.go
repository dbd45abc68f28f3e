package sqlinbox

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
)

// hangingDatabase begins transactions, but never answers a statement.
type hangingDatabase struct{ driver.Conn }

func (d hangingDatabase) Connect(context.Context) (driver.Conn, error)                 { return d, nil }
func (d hangingDatabase) BeginTx(context.Context, driver.TxOptions) (driver.Tx, error) { return d, nil }
func (hangingDatabase) Driver() driver.Driver                                          { return nil }
func (hangingDatabase) Commit() error                                                  { return nil }
func (hangingDatabase) Rollback() error                                                { return nil }
func (hangingDatabase) Close() error                                                   { return nil }

func (hangingDatabase) PrepareContext(ctx context.Context, _ string) (driver.Stmt, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func TestLongWaitsOutsideTheLoopAreLogged(t *testing.T) {
	m := consume.Message{Key: "k"}
	for name, call := range map[string]func(context.Context, *Inbox){
		"Open":   func(ctx context.Context, x *Inbox) { _ = x.checkSchema(ctx) },
		"Retry":  func(ctx context.Context, x *Inbox) { _ = x.Retry(ctx, m.Key) },
		"Run":    func(ctx context.Context, x *Inbox) { x.newWorker(ctx, nil) },
		"Replay": func(ctx context.Context, x *Inbox) { _, _ = x.canReplay(ctx, m, DefaultRetention) },
		"Once": func(ctx context.Context, x *Inbox) {
			tx, _ := x.db.Pool.BeginTx(ctx, nil)
			_, _ = x.Once(ctx, tx, m, func(context.Context, *sql.Tx, consume.Message) ([]byte, error) { return nil, nil })
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			log := make(logLines, 10)
			c, err := newConfig(MySQL, []Option{WithLogger(slog.New(slog.NewTextHandler(log, nil)))})
			require.NoError(t, err)
			x := newInbox(c, sql.OpenDB(hangingDatabase{}), "c")
			defer x.db.Pool.Close()
			for _, wait := range []time.Duration{slowAfter / 2, 2 * slowAfter} {
				ctx, cancel := context.WithTimeout(t.Context(), wait)
				call(ctx, x)
				cancel()
			}
			require.Len(t, log, 1, name)
			require.Contains(t, <-log, "is slow")
		})
	}
}

func TestSlowCallsOfProcessLogOneWarningPerMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const calls = 20
		log := make(logLines, 4*calls)
		c, err := newConfig(MySQL, []Option{WithLogger(slog.New(slog.NewTextHandler(log, nil)))})
		require.NoError(t, err)
		x := newInbox(c, sql.OpenDB(hangingDatabase{}), "c")
		defer x.db.Pool.Close()
		ctx, cancel := context.WithTimeout(t.Context(), slowAfter+time.Minute+time.Second)
		defer cancel()
		var running sync.WaitGroup
		for range calls {
			call := &processCall{Inbox: x, message: consume.Message{Key: "k"}}
			running.Go(func() { _, _ = call.run(ctx) })
		}
		running.Wait()
		slow := 0
		for len(log) > 0 {
			slow += strings.Count(<-log, "is slow")
		}
		require.Equal(t, 2, slow)
	})
}
