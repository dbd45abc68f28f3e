package sqlinbox

import (
	"context"
	"database/sql"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/transfer"
)

// minWatch gives a running worker time to change a row, even if the export is small.
const minWatch = time.Second

// summary describes a consumer's rows before or after an export.
type summary struct {
	kinds map[string]tally // by a message's state, "failing" or "entity"
	now   int64            // the database's time
	taken time.Time
}

type tally struct{ rows, lastExpiry int64 }

func (x *Inbox) summarize(ctx context.Context) (sum summary, err error) {
	err = x.housekeepWithRetries(ctx, "Export", sum.read)
	return sum, err
}

func (sum *summary) read(s session) error {
	*sum = summary{kinds: map[string]tally{}, taken: time.Now()}
	consumer := []byte(s.consumer)
	err := s.eachRow(s.statements["summarize"], []any{consumer, consumer, pinnedMs, consumer}, func(rows *sql.Rows) error {
		var kind string
		var t tally
		err := rows.Scan(&kind, &t.rows, &t.lastExpiry)
		if t.rows > 0 {
			sum.kinds[kind] = t
		}
		return err
	})
	if err != nil {
		return err
	}
	return s.query("read_clock", nil, &sum.now)
}

// retentionMs returns the configured retention, unless the rows show that the workers have a longer
// one. Rows show only the time that remains, so it is then rounded up to whole days.
func (sum *summary) retentionMs(configured time.Duration) int64 {
	const day = 24 * 60 * 60 * 1000
	longest := configured.Milliseconds()
	for kind, t := range sum.kinds {
		remaining := t.lastExpiry - sum.now
		if kind == "entity" {
			remaining /= 2
		}
		if remaining > longest {
			longest = (remaining + day - 1) / day * day
		}
	}
	return longest
}

// checkUnchanged ignores deleted rows, because the workers of other consumers delete expired ones.
func (x *Inbox) checkUnchanged(ctx context.Context, before summary) error {
	select {
	case <-time.After(minWatch - time.Since(before.taken)):
	case <-ctx.Done():
	}
	after, err := x.summarizeWithHandlers(ctx)
	for kind, t := range after.kinds {
		if old := before.kinds[kind]; t.rows > old.rows || t.lastExpiry > old.lastExpiry {
			return transfer.StillRunning("the consumer's rows changed during the export")
		}
	}
	return err
}

// summarizeWithHandlers includes the rows of the handlers that are still running. It reads them
// uncommitted, or waits for their transactions.
func (x *Inbox) summarizeWithHandlers(ctx context.Context) (sum summary, err error) {
	switch x.dialect {
	case MySQL:
		err = x.transactWithRetries(ctx, "Export", sqldb.TxOptions{Isolation: sql.LevelReadUncommitted}, sum.read)
		return sum, err
	case SQLite: // A write waits for the only writer.
		err = x.housekeepWithRetries(ctx, "Export", func(s session) error {
			_, err := s.querier.Exec(s.ctx, x.forTable("check_update", "_messages"))
			return x.db.Wrap(err)
		})
	default:
		err = x.awaitWriters(ctx)
	}
	if err != nil {
		return sum, err
	}
	return x.summarize(ctx)
}

// awaitWriters waits for the transactions that have written to the messages table, whatever their consumer.
func (x *Inbox) awaitWriters(ctx context.Context) error {
	slow := time.AfterFunc(slowAfter, func() {
		x.logger.Warn("the export is waiting for open transactions of any consumer; find them in pg_locks, "+
			"with a RowExclusiveLock on the messages table", "consumer", x.consumer, "elapsed", slowAfter)
	})
	defer slow.Stop()
	var writers []string
	for polls := 0; polls == 0 || len(writers) > 0; polls++ {
		select {
		case <-time.After(min(time.Duration(polls)*10*time.Millisecond, time.Second)):
		case <-ctx.Done():
		}
		var list string
		err := x.housekeepWithRetries(ctx, "Export", func(s session) error { return s.query("find_writers", nil, &list) })
		if err != nil {
			return err
		}
		current := strings.Fields(list)
		if polls > 0 {
			current = slices.DeleteFunc(current, func(id string) bool { return !slices.Contains(writers, id) })
		}
		writers = current
	}
	return nil
}
