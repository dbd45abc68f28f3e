package engine

import (
	"bytes"
	"context"
	"errors"

	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Recall returns the result of the write that has a label, and waits for it if it is unresolved.
// found is false only if no write with the label has run or can still run. The error is then nil.
func (d *Driver) Recall(ctx context.Context, label string) (result Result, found bool, err error) {
	x := newCall(kindWrite, "recall")
	x.label = label
	release, err := d.claim(ctx, x)
	if err != nil {
		return Result{}, true, err
	}
	defer release()
	if err := d.awaitProbe(ctx, x); err != nil {
		return Result{}, true, err
	}
	if err := d.awaitResolved(ctx, x, d.unresolved(label)); err != nil {
		return Result{}, true, err
	}
	entry, err := d.find(x)
	if err != nil {
		return Result{}, true, err
	}
	if entry.Response == nil {
		return Result{}, false, nil
	}
	x.inferMethod(entry.Command)
	result, err = d.replay(ctx, x, entry.Response)
	if failure, ok := errors.AsType[*Error](err); ok && len(entry.Command.GetTxn().GetCompares()) > 0 {
		err = withUnknownCondition(failure)
	}
	return result, true, err
}

// awaitProbe blocks until the probe has checked a resumed journal, and fails if the journal cannot
// be trusted. An outdated copy lacks labels that were used later.
func (d *Driver) awaitProbe(ctx context.Context, x *call) *Error {
	probed, err := d.journalStatus(x)
	if probed == nil {
		return err
	}
	// Unlike the probe, a read fails at once if the endpoints belong to another cluster.
	if err := d.verifyCluster(ctx, x); err != nil {
		return err
	}
	select {
	case <-probed:
		_, err = d.journalStatus(x)
		return err
	case <-d.ctx.Done():
		return x.fail(codeClosed, Unknown, closedBeforeLookup)
	case <-ctx.Done():
		err = x.fail(codeUnanswered, Unknown, "the cluster has not confirmed yet that the journal is current")
		err.Cause = grace.ContextError(ctx)
		return err
	}
}

// journalStatus returns an error if the journal is outdated or has failed. Otherwise, if the probe
// is unfinished, it returns a channel that is closed when the probe ends.
func (d *Driver) journalStatus(x *call) (probed <-chan struct{}, err *Error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if stopped := d.engine.stopped; stopped != nil {
		return nil, x.fail(stopped.Code, Unknown, stopped.Message)
	}
	return d.engine.recorder.probed, nil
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
