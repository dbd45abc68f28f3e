package sqlinbox

import (
	"context"
	"math"
	"time"
)

const (
	cleanupBatch    = 500 // the limit in the statements "find_expired" and "cleanup"
	cleanupInterval = time.Minute
)

// Cleanup deletes the expired rows of all consumers, in small transactions, and returns their
// number. Any number of processes may call it at the same time. Rejected and uncertain messages do
// not expire. [Inbox.Run] calls Cleanup every minute. So do [Inbox.Process] while it gets
// messages, and HTTP middleware while it gets writes.
//
// Cleanup also records this consumer's retention. After a raise, every cleanup extends the
// consumer's older keys instead of deleting them.
func (x *Inbox) Cleanup(ctx context.Context) (deleted int64, err error) {
	if err := x.detectCitus(ctx); err != nil {
		return 0, err
	}
	raises, err := x.updateRaises(ctx)
	if err != nil {
		return 0, err
	}
	// A backlog must not starve the handlers, so each batch is followed by a pause of its own
	// length.
	pauseFactor := time.Duration(1)
	if x.dialect == SQLite { // There, a batch blocks all writers.
		pauseFactor = 5
	}
	for _, suffix := range tables {
		for from := int64(math.MinInt64); ; {
			start := time.Now()
			batch, err := x.deleteBatch(ctx, suffix, from, raises)
			if err != nil {
				return deleted, err
			}
			if deleted += batch.deleted; batch.found < cleanupBatch {
				break
			}
			if from = batch.lastExpiry; batch.deleted == 0 { // All of these rows were extended, or are locked.
				from++
			}
			sleep(ctx, pauseFactor*time.Since(start))
		}
	}
	return deleted, nil
}

type expiredBatch struct{ found, deleted, lastExpiry int64 }

// deleteBatch uses two transactions, because SQLite does not wait for the write lock after a read.
func (x *Inbox) deleteBatch(
	ctx context.Context, suffix string, from int64, raises []retentionRaise,
) (batch expiredBatch, err error) {
	// A connection that hangs must neither end the cleanup permanently nor go unnoticed.
	ctx, cancel := context.WithTimeout(ctx, cleanupInterval)
	defer cancel()
	err = x.housekeep(ctx, func(s session) error {
		row := s.tx.QueryRowContext(ctx, x.forTable("find_expired", suffix), from)
		return x.db.Wrap(row.Scan(&batch.found, &batch.lastExpiry))
	})
	if err != nil || batch.found == 0 {
		return batch, err
	}
	err = x.housekeep(ctx, func(s session) (err error) {
		if err := s.execOnCitus("limit_lock_waits"); err != nil {
			return err
		}
		for _, raise := range raises {
			if err := s.extendExpired(suffix, raise, from, batch.lastExpiry); err != nil {
				return err
			}
		}
		batch.deleted, err = s.querier.Exec(ctx, x.forTable(s.variant("cleanup"), suffix), from, batch.lastExpiry)
		return x.db.Wrap(err)
	})
	return batch, err
}

func (x *Inbox) keepClean(ctx context.Context) {
	for ctx.Err() == nil {
		if _, err := x.Cleanup(ctx); err != nil && ctx.Err() == nil {
			x.warnOfFailedCleanup(err)
		}
		sleep(ctx, x.cleanupPause())
	}
}

func (x *Inbox) cleanupPause() time.Duration {
	return min(cleanupInterval, max(x.retention, time.Second))
}

func (x *Inbox) warnOfFailedCleanup(err error) {
	x.logger.Warn("failed to delete expired rows; trying again later", "consumer", x.consumer, "err", err)
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
