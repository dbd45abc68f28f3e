package client

import (
	"cmp"
	"context"
	"errors"
	"iter"

	"github.com/kvonce/kvonce/client/internal/grace"
)

// bulkWindow is the number of calls that a bulk operation keeps in flight. It is a small part of a
// log entry, so other writes hardly wait for them.
const bulkWindow = 32

// BulkOptions configures a bulk operation, such as [Inbox.RetryAll].
//
// A bulk operation is a series of independent verdicts, each conditional on the version that it has
// read.
//
// The operation ends at the first error that is not a reason to skip an item, such as a full quota.
// If its context is cancelled, it waits briefly for the calls in flight. In both cases it returns
// the summary so far with the error, and repeating the operation does the rest.
type BulkOptions struct {
	// DryRun reports what the operation would do, and changes nothing.
	DryRun bool
	// Report, if set, receives every selected item in order, on the caller's goroutine.
	Report func(BulkItem)
	// OnPage, if set, is called on the caller's goroutine after each page that a filter searches. It
	// shows progress even while nothing matches.
	OnPage func()
}

// BulkItem is the result of a bulk operation for one message or dead letter. If Skipped and Err are
// both unset, the verdict was applied, or would be in a dry run.
type BulkItem struct {
	Key string
	// Fingerprint and Version are those that the operation read, if it found the item.
	Fingerprint []byte
	Version     string
	// Skipped is the reason why the item was left unchanged.
	Skipped BulkSkip
	// Err is the error of the item's call. Unless Skipped is set too, it ends the operation, and
	// [OutcomeOf] tells whether the verdict may have been applied.
	Err error
}

// BulkSkip explains why a bulk operation left an item unchanged.
type BulkSkip string

// Reasons to skip an item.
const (
	BulkAlreadyDone  BulkSkip = "already_done"  // it is already in the state that the verdict leads to
	BulkNew          BulkSkip = "new"           // it arrived after the operation started
	BulkNotRejected  BulkSkip = "not_rejected"  // retry: it is a key conflict, or an operator resolved it
	BulkRedriven     BulkSkip = "redriven"      // it was given a new key
	BulkReplaced     BulkSkip = "replaced"      // a corrected body was admitted in its place
	BulkRetried      BulkSkip = "retried"       // discard: it was retried and has not finished
	BulkNotUncertain BulkSkip = "not_uncertain" // resolve: it is neither uncertain nor stopped
	BulkLeased       BulkSkip = "leased"        // resolve: a worker may still complete it
	BulkAmbiguous    BulkSkip = "ambiguous"     // the key has several dead letters; give a version
	BulkNotFound     BulkSkip = "not_found"     // it does not exist
	BulkChanged      BulkSkip = "changed"       // its version has changed
	BulkRefused      BulkSkip = "refused"       // the cluster rejected the verdict; see BulkItem.Err
)

// BulkSummary counts the items of a bulk operation.
type BulkSummary struct {
	// Applied counts the verdicts that were applied, or that a dry run would apply.
	Applied uint64
	// Skipped counts the skipped items by reason.
	Skipped map[BulkSkip]uint64
	// Failed counts the items whose call ended the operation, or was cancelled.
	Failed uint64
}

func (s *BulkSummary) add(item *BulkItem) {
	switch {
	case item.Skipped != "":
		s.Skipped[item.Skipped]++
	case item.Err != nil:
		s.Failed++
	default:
		s.Applied++
	}
}

// bulkTask produces the result for one item.
type bulkTask func(context.Context) BulkItem

// bulkRun is a bulk operation in progress.
type bulkRun struct {
	BulkOptions
	summary BulkSummary
	// inFlight holds the results of the running tasks, oldest first.
	inFlight []chan BulkItem
	err      error
}

// run executes the tasks, bulkWindow at a time.
func (o BulkOptions) run(ctx context.Context, op string, tasks iter.Seq2[bulkTask, error]) (BulkSummary, error) {
	calls, cancel := grace.Extend(ctx)
	defer cancel()
	b := bulkRun{BulkOptions: o, summary: BulkSummary{Skipped: map[BulkSkip]uint64{}}}
	for task, err := range tasks {
		if len(b.inFlight) == bulkWindow {
			b.collect()
		}
		if err == nil && ctx.Err() != nil {
			err = &Error{Op: op, Code: CodeNotSent, Outcome: NotApplied, Cause: grace.ContextError(ctx)}
		}
		if b.err = cmp.Or(b.err, err); b.err != nil {
			break
		}
		result := make(chan BulkItem, 1)
		b.inFlight = append(b.inFlight, result)
		go func() { result <- task(calls) }()
	}
	for len(b.inFlight) > 0 {
		b.collect()
	}
	return b.summary, b.err
}

// collect waits for the oldest task and reports its result. An unknown outcome takes precedence
// over other errors, because the caller must not conclude that the failed calls had no effect.
func (b *bulkRun) collect() {
	item := <-b.inFlight[0]
	b.inFlight = b.inFlight[1:]
	if item.Skipped == "" && item.Err != nil && (b.err == nil || OutcomeOf(item.Err) == Unknown) {
		b.err = item.Err
	}
	b.summary.add(&item)
	if b.Report != nil {
		b.Report(item)
	}
}

// decide applies a verdict to the item, unless the item is skipped or this is a dry run.
func (o BulkOptions) decide(x Inbox, item BulkItem, verdict func(Inbox) (Meta, error)) BulkItem {
	if item.Skipped != "" || item.Err != nil || o.DryRun {
		return item
	}
	_, err := verdict(x.IfVersion(item.Version))
	return item.withError(err)
}

// withError records the result of the item's call.
func (item BulkItem) withError(err error) BulkItem {
	switch item.Err = err; {
	case OutcomeOf(err) == Applied: // possibly without a response, which holds nothing of interest
		item.Err = nil
	case errors.Is(err, ErrVersionChanged):
		item.Skipped = BulkChanged
	case errors.Is(err, ErrNotFound):
		item.Skipped = BulkNotFound
	case errors.Is(err, ErrRefused):
		item.Skipped = BulkRefused
	}
	return item
}

// MessageRef names a message or dead letter in a bulk operation.
type MessageRef struct {
	Key string
	// Version, if set, is the version that the item must still have. It also selects one of several
	// dead letters with the same key.
	Version string
}

// expect makes the item's verdict conditional on the version that the caller has named, if any. An
// item that is already done has a new version, but is reported as done, so that a repeated
// operation reports no changes of its own.
func (item BulkItem) expect(version string) BulkItem {
	if version != "" && version != item.Version && item.Skipped != BulkAlreadyDone {
		item.Skipped = BulkChanged
	}
	return item
}

// tasksFor returns one task for each of the named items.
func tasksFor(refs []MessageRef, task func(context.Context, MessageRef) BulkItem) iter.Seq2[bulkTask, error] {
	return func(yield func(bulkTask, error) bool) {
		for _, ref := range refs {
			if ref.Key == "" { // a lookup without a key would find every dead letter
				yield(nil, invalidField("verdict", "a message key is empty"))
				return
			}
		}
		for _, ref := range refs {
			if !yield(func(ctx context.Context) BulkItem { return task(ctx, ref) }, nil) {
				return
			}
		}
	}
}
