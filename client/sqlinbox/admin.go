package sqlinbox

import (
	"context"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/label"
)

// Retry readmits a rejected message, with no failures counted, so that [Inbox.Replay] or its next
// delivery applies it. It returns [consume.ErrNotFound] if there is no such rejected message.
func (x *Inbox) Retry(ctx context.Context, key string) error {
	return x.changeOne(ctx, "rejected", key, "release", x.rowID(key), stateDead)
}

// RetryAll readmits all of the consumer's rejected messages, and returns their number.
func (x *Inbox) RetryAll(ctx context.Context) (int64, error) {
	return x.change(ctx, "release_all", []byte(x.consumer))
}

// Discard forgets a rejected or readmitted message, so that a corrected one can use its key. Until
// that one is applied, a copy of the old message is new too, so remove it from the dead-letter
// target before a replay. It returns [consume.ErrNotFound] if there is no such message.
func (x *Inbox) Discard(ctx context.Context, key string) error {
	return x.changeOne(ctx, "rejected or readmitted", key, "discard", x.rowID(key))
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
	return x.changeOne(ctx, "uncertain", key, "release", x.rowID(key), statePending)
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
