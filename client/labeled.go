package client

import (
	"context"

	"github.com/kvonce/kvonce/client/internal/engine"
)

// Labeled returns write methods that are deduplicated by label, even across process restarts. It
// requires [WithJournal]. The caller chooses the label, which identifies exactly one command:
//
//	r, err := c.Labeled("order-17").Increment(ctx, "orders", 1)
//
// Repeating the call with the same journal returns the original response, which is journaled before
// the call returns. A rejection such as [ErrKeySpaceFull] is a response too, so call
// [Client.Forget] to retry it. After [LabelRetention] or Forget, the command can run again.
//
// If the label's earlier request is known not to have run and can no longer run, for example
// because it was cancelled, any command may take the label. Otherwise a different command fails
// with [ErrLabelUsed] and outcome [Unknown]. If your command can differ between attempts, because
// it depends on a read or on the time, first call [Client.Recall].
//
// A repeated call may have a different fence (see [Commands.Fenced] and [OpCheckLock]). It still
// returns the original response, unless that is [ErrLockLost]: then it is sent with the new fence.
func (c *Client) Labeled(label string) Commands {
	submit := func(ctx context.Context, cmd engine.Command) (Result, error) {
		result, err := c.driver.WriteLabeled(ctx, label, cmd)
		return result, publicError(err)
	}
	checkLabel := func(ctx context.Context, op string) error { return c.driver.CheckUnused(ctx, op, label) }
	return Commands{submit: submit, checkLabel: checkLabel}
}

// reject returns the error for a command that is too invalid to submit. That error has the outcome
// NotApplied, so it must not be returned if an earlier write with the same label may have run.
func (c Commands) reject(ctx context.Context, op string, invalid error) error {
	if c.checkLabel == nil {
		return invalid
	}
	if err := c.checkLabel(ctx, op); err != nil {
		return err
	}
	return invalid
}

// Forget removes a label from the journal so that it can be reused. It fails with outcome [Unknown]
// while the label's write is unresolved.
//
// Use it to retry a rejected write. Do not use it after [ErrLabelUsed], because the label's first
// command may have been applied, and could then be repeated. Call [Client.Recall] instead.
func (c *Client) Forget(ctx context.Context, label string) error { return c.driver.Forget(ctx, label) }

// Recall returns the result of the write that has a label (see [Client.Labeled]). If that write is
// unresolved, Recall waits for it. Call Recall before you read or build a command that can differ
// between attempts, because a retry would otherwise read the effect of its own first attempt:
//
//	for {
//		r, found, err := c.Recall(ctx, id)
//		if !found {
//			r, err = transfer(ctx, c.Labeled(id)) // reads, builds and commits
//		}
//		if !errors.Is(err, client.ErrLabelUsed) {
//			return r, err
//		}
//	}
//
// found is false only if no write with the label can still run, and none has run, unless the label
// has expired ([LabelRetention]) or was forgotten. The error is then nil. In all other cases,
// including every error, found is true, and the result and error are those of [Txn.Commit]:
//
//   - A nil error comes with the write's response. Check Succeeded if the write had comparisons.
//   - An error with outcome [NotApplied] is the rejection that the write got, such as [ErrBelowMin].
//   - An error with outcome [Applied] means that the write took effect, but its response is gone.
//   - An error with outcome [Unknown] means that the write may have taken effect, or still may.
//     That is also the outcome if a write with comparisons ran, but its response is gone.
//
// Recall does not reserve the label. If a concurrent call uses it first, your write returns that
// call's response or [ErrLabelUsed], which is why the example loops. For the same reason, decline
// a request in the labeled write, and never because of a read alone. Prefer [OpIncrementWithMin] to
// a comparison, because its outcome is known even without the response.
//
// The journal stores a command, but not the method that built it. Recall therefore treats a
// transaction that has the exact form of [Commands.CompareAndSwap] or [Commands.Refresh] as that
// call, which can fail with [ErrCompareFailed] or [ErrNotFound].
//
// Recall of an unused label sends no request and does not write to the journal, except that the
// first calls after a restart wait until the cluster has checked the journal.
func (c *Client) Recall(ctx context.Context, label string) (result Result, found bool, err error) {
	return c.driver.Recall(ctx, label)
}
