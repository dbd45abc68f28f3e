package sqlinbox

import (
	"context"
	"database/sql"
	"errors"
	"io"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/transfer"
)

var exportedStates = map[string]string{stateDone: transfer.Completed, stateStale: transfer.Stale,
	stateDead: transfer.Dead, stateReleased: transfer.Released, statePending: transfer.Uncertain,
	stateDiscarded: transfer.Dead}

var errWriterFailed = errors.New("the export accepts no more items")

// Export writes one snapshot of the consumer's messages and entities to w, for [Inbox.Import] or a
// cluster, and returns the number of items. After an error, no import accepts the file.
//
// Stop the workers first. Unless options.Live is set, Export takes at least a second, and fails if the
// consumer's rows change meanwhile or a running handler commits. It cannot detect an idle worker. It
// returns [consume.ErrNotFound] if the consumer has no rows.
//
// Export reads whole tables in one transaction, so it needs a connection without a short statement
// timeout. It omits the failure count of a message that is still being retried.
func (x *Inbox) Export(ctx context.Context, w io.Writer, options inboxfile.ExportOptions) (uint64, error) {
	if w == nil {
		return 0, failure(codeInvalidArgument, "the writer must not be nil")
	}
	before, err := x.summarize(ctx)
	if err != nil {
		return 0, err
	}
	if len(before.kinds) == 0 {
		return 0, failure(consume.CodeNotFound,
			"the consumer %q has no rows; check its name, the database, the schema and the table prefix", x.consumer)
	}
	options.OnProgress = x.orLogProgress(options.OnProgress)
	return transfer.Export(w, x.header(before.retentionMs(x.retention)), func(yield func(transfer.Item, error) bool) {
		err := x.transact(ctx, sqldb.TxOptions{Isolation: sql.LevelRepeatableRead}, func(s session) error {
			stalled := time.AfterFunc(slowAfter, func() {
				x.logger.Warn("the export is waiting for the database or its writer", "consumer", x.consumer, "elapsed", slowAfter)
			})
			defer stalled.Stop()
			return s.exportItems(func(item transfer.Item, err error) bool {
				stalled.Reset(slowAfter)
				return yield(item, err)
			})
		})
		if err == nil && !options.Live {
			err = x.checkUnchanged(ctx, before)
		}
		if err != nil && !errors.Is(err, errWriterFailed) {
			yield(transfer.Item{}, err)
		}
	}, options)
}

func (s session) exportItems(yield func(transfer.Item, error) bool) error {
	consumer, keys := []any{[]byte(s.consumer)}, keysByToken{}
	if err := s.eachRow(s.statements["export_tokens"], consumer, keys.add); err != nil {
		return err
	}
	for _, part := range []struct {
		name string
		scan func(*sql.Rows) (transfer.Item, error)
	}{{"export_entities", keys.scanEntity}, {"export_messages", scanMessage}, {"export_dead_letters", scanDeadLetter}} {
		err := s.eachRow(s.statements[part.name], consumer, func(rows *sql.Rows) error {
			item, err := part.scan(rows)
			if err == nil && !yield(item, nil) {
				return errWriterFailed
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// keysByToken holds the messages that can still run. A join would have no index on either side.
type keysByToken map[string]transfer.Text

func (k keysByToken) add(rows *sql.Rows) error {
	var token, key string
	err := rows.Scan(&token, &key)
	k[token] = transfer.Text(key)
	return err
}

func (k keysByToken) scanEntity(rows *sql.Rows) (transfer.Item, error) {
	var entity, sequence, token string
	var expiry int64
	err := rows.Scan(&entity, &sequence, &token, &expiry)
	item := transfer.Item{Type: transfer.Entity, Entity: transfer.Text(entity), Key: k[token],
		Pinned: expiry >= pinnedMs, Unapplied: sequence == ""}
	if err == nil && !item.Unapplied {
		item.Sequence, err = strconv.ParseUint(sequence, 10, 64)
	}
	return item, err
}

func scanMessage(rows *sql.Rows) (transfer.Item, error) {
	item := transfer.Item{Type: transfer.Message}
	var key, state string
	var fingerprint, result, lastError []byte
	err := rows.Scan(&key, &state, &fingerprint, &result, &item.Failures, &item.LostGrants, &item.Crashes, &lastError)
	item.Key, item.State = transfer.Text(key), exportedStates[state]
	item.Final = state == stateDiscarded
	item.Fingerprint, item.AnyFingerprint = fingerprint, len(fingerprint) == 0
	switch {
	case state == stateDone:
		item.Result = transfer.Text(result)
	case len(lastError) > 0:
		item.Text = label.Text(string(lastError))
	default:
		item.Text = label.Text(string(result))
	}
	return item, err
}

// scanDeadLetter describes a dead or released row for a cluster, which retries through dead letters.
func scanDeadLetter(rows *sql.Rows) (transfer.Item, error) {
	var key, state string
	var fingerprint, reason []byte
	err := rows.Scan(&key, &state, &fingerprint, &reason)
	return transfer.Item{Type: transfer.DeadLetter, Key: transfer.Text(key), Fingerprint: fingerprint,
		OriginalFingerprint: fingerprint, Reason: transfer.Rejected, Text: label.Text(string(reason)), Deliveries: 1,
		Retried: state == stateReleased}, err
}
