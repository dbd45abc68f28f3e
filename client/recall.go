package client

import (
	"bytes"
	"context"
	"errors"

	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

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
	x := newCall(kindWrite, "recall")
	x.label = label
	release, err := c.claim(ctx, x)
	if err != nil {
		return Result{}, true, err
	}
	defer release()
	if err := c.awaitProbe(ctx, x); err != nil {
		return Result{}, true, err
	}
	if err := c.awaitResolved(ctx, x, c.unresolved(label)); err != nil {
		return Result{}, true, err
	}
	entry, err := c.find(x)
	if err != nil {
		return Result{}, true, err
	}
	if entry.Answer == nil {
		return Result{}, false, nil
	}
	x.inferMethod(entry.Command)
	result, err = c.replay(ctx, x, entry.Answer)
	if failure, ok := errors.AsType[*Error](err); ok && len(entry.Command.GetTxn().GetCompares()) > 0 {
		err = withUnknownCondition(failure)
	}
	return result, true, err
}

// awaitProbe blocks until the probe has checked a resumed journal, and fails if the journal cannot
// be trusted. An outdated copy lacks labels that were used later.
func (c *Client) awaitProbe(ctx context.Context, x *call) *Error {
	probed, err := c.journalStatus(x)
	if probed == nil {
		return err
	}
	// Unlike the probe, a read fails at once if the endpoints belong to another cluster.
	if err := c.verifyCluster(ctx, x); err != nil {
		return err
	}
	select {
	case <-probed:
		_, err = c.journalStatus(x)
		return err
	case <-c.closed:
		return x.fail(CodeClosed, Unknown, closedBeforeLookup)
	case <-ctx.Done():
		err = x.fail(CodeUnanswered, Unknown, "the cluster has not confirmed yet that the journal is current")
		err.Cause = grace.ContextError(ctx)
		return err
	}
}

// journalStatus returns an error if the journal is outdated or has failed. Otherwise, if the probe
// is unfinished, it returns a channel that is closed when the probe ends.
func (c *Client) journalStatus(x *call) (probed <-chan struct{}, err *Error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if stopped := c.engine.stopped; stopped != nil {
		return nil, x.fail(stopped.Code, Unknown, stopped.Message)
	}
	return c.engine.recorder.probed, nil
}

// inferMethod sets the fields of c that the journal omits, from the form of a journaled command. In
// doubt, it chooses the method that reports a write without effect as an error, so that no caller
// mistakes that write for a success.
func (c *call) inferMethod(journaled *kvoncev1.Command) {
	txn := journaled.GetTxn()
	c.fences = countFences(txn)
	thenOps := txn.GetThenOps()[c.fences:]
	elseOps := txn.GetElseOps()[c.fences:]
	if len(thenOps) != 1 || len(elseOps) != 0 {
		return
	}
	compares := txn.GetCompares()
	c.conditional = len(compares) == 1 && putsKey(thenOps[0], compares[0].GetKey())
	c.refreshes = len(compares) == 0 && thenOps[0].GetRefresh() != nil
}

// countFences returns the number of equal lock checks at the start of both branches, which is where
// [Commands.Fenced] adds them. Those of [OpCheckLock] are not fences.
func countFences(txn *kvoncev1.Txn) int {
	shorterBranch := min(len(txn.GetThenOps()), len(txn.GetElseOps()))
	for i := range shorterBranch {
		inThen := txn.ThenOps[i].GetCheckLock()
		inElse := txn.ElseOps[i].GetCheckLock()
		if inThen == nil || inElse == nil || inThen.GetExplicit() || !bytes.Equal(inThen.GetKey(), inElse.GetKey()) {
			return i
		}
	}
	return shorterBranch
}

// putsKey reports whether o is a put of key that a client with a journal can send.
func putsKey(o *kvoncev1.Op, key []byte) bool {
	put := o.GetPut()
	if put == nil {
		put = o.GetPutKeepTtl()
	}
	return put != nil && bytes.Equal(put.GetKey(), key)
}
