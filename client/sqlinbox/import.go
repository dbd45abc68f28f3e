package sqlinbox

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"time"

	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/transfer"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
)

// Import reads a list of keys, or an export of a SQL inbox or a cluster. A listed key is recorded as
// done, so that a message with that key is a duplicate, whatever its body. Retention starts at the
// import. Stop the old workers before you write the file, and start the new ones after Import returns.
//
// Import checks all of its input before it changes anything. It never changes the state of a message
// that the inbox has, and only raises an entity's sequence, so it is safe to repeat during a cut-over.
// Later, it could restore a discarded message whose row has expired. If the inbox has a key in
// another state, Import adds the other items and returns an error that matches consume.ErrConflict.
// It waits for an unavailable database for about a minute.
func (x *Inbox) Import(ctx context.Context, r io.Reader, options inboxfile.ImportOptions) (inboxfile.Report, error) {
	if r == nil {
		return inboxfile.Report{}, failure(codeInvalidArgument, "the reader must not be nil")
	}
	return transfer.Import(ctx, x.newImporter(options), r, x.orLog(options))
}

// ImportKeys is like [Inbox.Import], for a list of keys in memory. Unless options.Raw is set, it rejects
// a key with a line ending, a byte order mark, NUL, U+FFFD or surrounding white space.
func (x *Inbox) ImportKeys(ctx context.Context, keys []string, options inboxfile.ImportOptions) (inboxfile.Report, error) {
	return transfer.ImportKeys(ctx, x.newImporter(options), keys, x.orLog(options))
}

// orLog logs the progress and the warnings, unless the options have callbacks for them.
func (x *Inbox) orLog(options inboxfile.ImportOptions) inboxfile.ImportOptions {
	options.OnProgress = x.orLogProgress(options.OnProgress)
	if options.OnWarning == nil {
		options.OnWarning = func(warning string) { x.logger.Warn(warning, "consumer", x.consumer) }
	}
	return options
}

// importer is the [transfer.Target] of one import.
type importer struct {
	*Inbox
	dropResults, closedAsStale bool
	// added holds the IDs of the dead and released rows that this import has added. Their dead letters
	// need no further row, but count as imported, as they do in a dry run.
	added map[string]bool
}

func (x *Inbox) newImporter(options inboxfile.ImportOptions) *importer {
	return &importer{Inbox: x, dropResults: options.DropUnsupportedResults, closedAsStale: options.ClosedAsStale,
		added: map[string]bool{}}
}

func (x *Inbox) header(retentionMs int64) transfer.Header {
	ms := uint64(min(retentionMs, inboxlimits.DurationMs))
	return transfer.Header{Store: transfer.SQL, Consumer: transfer.Text(x.consumer),
		RetentionMs: ms, ResultRetentionMs: ms, EntityRetentionMs: min(2*ms, inboxlimits.DurationMs)}
}

func (im *importer) Describe(context.Context) (transfer.Header, error) {
	return im.header(im.retention.Milliseconds()), nil
}

func (*importer) RetentionRemedy(h transfer.Header) string {
	needed := max(h.RetentionMs, h.ResultRetentionMs, (h.EntityRetentionMs+1)/2)
	return fmt.Sprintf("set WithRetention to at least %v, for the import and for the workers",
		time.Duration(needed)*time.Millisecond)
}

// Concurrency is 1, so an import takes one connection from the application, and cannot deadlock itself.
func (*importer) Concurrency() int { return 1 }

func (*importer) CheckQuotas() error { return nil }

func (im *importer) Unsettled(ctx context.Context, _ func()) (map[transfer.Text][]transfer.Hex, error) {
	keys := map[transfer.Text][]transfer.Hex{}
	return keys, im.housekeepWithRetries(ctx, "Import", func(s session) error {
		return s.eachRow(s.statements["find_unsettled"], []any{[]byte(s.consumer)}, func(rows *sql.Rows) error {
			var key string
			err := rows.Scan(&key)
			keys[transfer.Text(key)] = nil
			return err
		})
	})
}

func (im *importer) Check(ctx context.Context, items []transfer.Item) ([]transfer.Decision, error) {
	decisions, _, err := im.check(ctx, im.newBatch(items))
	return decisions, err
}

func (im *importer) Verify(ctx context.Context, items []transfer.Item) ([]transfer.Decision, error) {
	clear(im.added)
	return im.Check(ctx, items)
}

// Insert writes in a second transaction, because SQLite does not wait for the write lock after a read.
func (im *importer) Insert(ctx context.Context, items []transfer.Item) ([]transfer.Decision, error) {
	b := im.newBatch(items)
	decisions, now, err := im.check(ctx, b)
	if err != nil {
		return nil, err
	}
	return decisions, im.housekeepWithRetries(ctx, "Import", func(s session) error { return b.write(s, decisions, now) })
}

// check also returns the database's time.
func (im *importer) check(ctx context.Context, b importBatch) (decisions []transfer.Decision, now int64, err error) {
	err = im.housekeepWithRetries(ctx, "Import", func(s session) error {
		if decisions, err = b.decide(s); err != nil {
			return err
		}
		return s.query("read_clock", nil, &now)
	})
	return decisions, now, err
}

// importBatch holds items of one type.
type importBatch interface {
	decide(session) ([]transfer.Decision, error)
	// write can be repeated. It corrects the decisions if another process has added a row meanwhile.
	write(s session, decisions []transfer.Decision, now int64) error
}

func (im *importer) newBatch(items []transfer.Item) importBatch {
	if items[0].Type == transfer.Entity {
		return entityBatch(items)
	}
	b := messageBatch{added: im.added}
	for i := range items {
		b.rows = append(b.rows, im.rowOf(&items[i]))
	}
	return b
}

// importedToken depends only on a message's ID, so that the message and the entity that it advanced
// get the same token, even from separate runs of an import. See session.reclaim.
func importedToken(id []byte) []byte { return id[:16] }
