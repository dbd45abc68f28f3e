package sqlinbox

import (
	"context"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/label"
)

// Retry readmits a rejected or discarded message, with no failures counted, so that [Inbox.Replay] or
// its next delivery applies it. It returns [consume.ErrNotFound] if there is no such message.
func (x *Inbox) Retry(ctx context.Context, key string) error {
	return x.changeOne(ctx, "rejected or discarded", key, "retry", x.rowID(key))
}

// RetryAll readmits all of the consumer's rejected messages, and returns their number.
func (x *Inbox) RetryAll(ctx context.Context) (int64, error) {
	return x.change(ctx, "release_all", []byte(x.consumer))
}

// Discard frees the key of a rejected or readmitted message for a corrected one, which must have
// another fingerprint. The discarded message stays rejected for one retention, and [Inbox.RetryAll]
// skips it. Discard returns [consume.ErrNotFound] if there is no such message.
func (x *Inbox) Discard(ctx context.Context, key string) error {
	return x.changeOne(ctx, "rejected or readmitted", key, "discard", x.retention.Milliseconds(), x.rowID(key))
}

// ResolveApplied records that all changes of an uncertain message were made. Later deliveries are
// duplicates with the given result. It returns [consume.ErrNotFound] if the message is not
// uncertain.
func (x *Inbox) ResolveApplied(ctx context.Context, key string, result []byte) error {
	return x.changeOne(ctx, "uncertain", key, "resolve", result, x.retention.Milliseconds(), x.rowID(key))
}

// ResolveNotApplied readmits an uncertain message. First undo the changes that its handler
// committed. The entity's sequence stays advanced, so earlier messages remain stale. It returns
// [consume.ErrNotFound] if the message is not uncertain.
func (x *Inbox) ResolveNotApplied(ctx context.Context, key string) error {
	return x.changeOne(ctx, "uncertain", key, "release", x.rowID(key))
}

func (x *Inbox) changeOne(ctx context.Context, kind, key, statement string, args ...any) error {
	rows, err := x.change(ctx, statement, args...)
	if err == nil && rows == 0 {
		return failure(consume.CodeNotFound, "there is no %s message with the key %q", kind, label.Text(key))
	}
	return err
}

func (x *Inbox) change(ctx context.Context, statement string, args ...any) (rows int64, err error) {
	defer x.warnIfSlow("changing a message's state")()
	err = x.housekeep(ctx, func(s session) error {
		rows, err = s.exec(statement, args...)
		return err
	})
	return rows, err
}
