package sqlinbox

import (
	"context"
	"database/sql"
	"time"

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
	consumer := []byte(x.consumer)
	err = x.housekeepWithRetries(ctx, "Export", func(s session) error {
		sum = summary{kinds: map[string]tally{}, taken: time.Now()}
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
	})
	return sum, err
}

// retentionMs returns the configured retention, unless the rows show that the workers have a longer
// one. Rows show only the time that remains, so it is then rounded up to whole days.
func (s summary) retentionMs(configured time.Duration) int64 {
	const day = 24 * 60 * 60 * 1000
	longest := configured.Milliseconds()
	for kind, t := range s.kinds {
		remaining := t.lastExpiry - s.now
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
	after, err := x.summarize(ctx)
	for kind, t := range after.kinds {
		if old := before.kinds[kind]; t.rows > old.rows || t.lastExpiry > old.lastExpiry {
			return transfer.StillRunning("the consumer's rows changed during the export")
		}
	}
	return err
}
