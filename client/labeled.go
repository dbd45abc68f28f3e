package client

import (
	"context"
	"errors"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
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
	submit := func(ctx context.Context, cmd command) (Result, error) {
		x := newCommand(kindWrite, cmd)
		x.label = label
		release, err := c.claim(ctx, x)
		if err != nil {
			return Result{}, err
		}
		defer release()
		return c.labeled(ctx, x)
	}
	checkLabel := func(ctx context.Context, op string) error { return c.checkUnused(ctx, op, label) }
	return Commands{submit: submit, checkLabel: checkLabel}
}

// checkUnused returns an error unless any command may take the label.
func (c *Client) checkUnused(ctx context.Context, op, label string) error {
	x := newCall(kindWrite, op)
	x.label = label
	release, err := c.claim(ctx, x)
	if err != nil {
		return err
	}
	defer release()
	if err := c.awaitOtherCommand(ctx, x, c.unresolved(label)); err != nil {
		return err
	}
	entry, err := c.find(x)
	if err != nil {
		return err
	}
	if entry.Answer != nil {
		return x.labelUsed()
	}
	return nil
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
func (c *Client) Forget(ctx context.Context, label string) error {
	x := newCall(kindWrite, "forget")
	x.label = label
	release, err := c.claim(ctx, x)
	if err != nil {
		return err
	}
	defer release()
	c.mu.Lock()
	if c.engine.recorder.labeled[label] != nil {
		c.mu.Unlock()
		return x.fail(CodeUnanswered, Unknown, "the request with this label is still unresolved")
	}
	c.engine.recorder.record(journal.Forget(label))
	c.mu.Unlock()
	if err := c.sync(); err != nil {
		return x.fail(CodeJournalFailed, NotApplied, err.Error())
	}
	return nil
}

// claim blocks until no other call is using the label of x, claims the label, and returns a
// function that releases it.
func (c *Client) claim(ctx context.Context, x *call) (release func(), err error) {
	switch {
	case c.journal == nil:
		return nil, x.fail(CodeLabelInvalid, NotApplied, "labels require a journal (client.WithJournal)")
	case x.label == "" || len(x.label) > MaxLabelBytes:
		return nil, x.fail(CodeLabelInvalid, NotApplied, "a label must be 1 to 1024 bytes long")
	}
	for {
		used := c.tryClaim(x.label)
		if used == nil {
			return func() { c.release(x.label) }, nil
		}
		select {
		case <-used:
		case <-ctx.Done():
			err := x.fail(CodeUnanswered, Unknown, "another call with this label is in progress")
			err.Cause = grace.ContextError(ctx)
			return nil, err
		}
	}
}

// tryClaim claims a label and returns nil. If the label is in use, it instead returns a channel
// that is closed when the label is released.
func (c *Client) tryClaim(label string) (used chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if used = c.labels[label]; used == nil {
		c.labels[label] = make(chan struct{})
	}
	return used
}

func (c *Client) release(label string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.labels[label])
	delete(c.labels, label)
}

// labeled returns the journaled response for the label of x if there is one, and otherwise runs x.
func (c *Client) labeled(ctx context.Context, x *call) (Result, error) {
	if err := c.awaitEarlier(ctx, x); err != nil {
		return Result{}, err
	}
	entry, err := c.find(x)
	if err != nil {
		return Result{}, err
	}
	switch fences, same := x.repeats(entry.Command); {
	case entry.Answer == nil: // No command with this label has run, and none can.
	case !same:
		return Result{}, x.labelUsed()
	case !x.hasNewFence(entry):
		x.fences = fences
		return c.replay(ctx, x, entry.Answer)
	}
	result, err := c.request(ctx, x)
	var outdated *Error
	if errors.Is(err, ErrJournalOutdated) && errors.As(err, &outdated) {
		outdated.Outcome = Unknown // The missing part of the journal may record that the command ran.
	}
	_ = c.sync() // If the sync fails, the result is still valid, and the next process can fetch it again.
	return result, err
}

// labelUsed returns the error for a command whose label belongs to another. Its outcome is Unknown,
// because the label stands for the caller's request, which the other command may have carried out.
func (c *call) labelUsed() *Error {
	return c.fail(CodeLabelUsed, Unknown, "the label belongs to a different command, which may have been applied; "+
		"do not repeat this write, but call Recall to get the result of that command")
}

// unresolved returns the unresolved request with a label, or nil. Such a request comes from a
// caller that stopped waiting or from a process that was killed.
func (c *Client) unresolved(label string) *call {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.engine.recorder.labeled[label]
}

// awaitEarlier blocks until any earlier request with the same label as x is resolved.
func (c *Client) awaitEarlier(ctx context.Context, x *call) error {
	earlier := c.unresolved(x.label)
	if earlier == nil {
		return nil
	}
	if !c.adopt(x, earlier) {
		return c.awaitOtherCommand(ctx, x, earlier)
	}
	if err := c.awaitResolved(ctx, x, earlier); err != nil {
		return &UnknownError{err: err, client: c, call: earlier}
	}
	return nil
}

// adopt reports whether x repeats an earlier request. If so, it makes that request return its
// result in the form that the caller of x expects.
func (c *Client) adopt(x, earlier *call) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	fences, same := x.repeats(earlier.command)
	if same {
		earlier.op, earlier.conditional, earlier.refreshes, earlier.fences = x.op, x.conditional, x.refreshes, fences
	}
	return same
}

// awaitOtherCommand is like awaitResolved for a request whose command differs from that of x. The
// label belongs to that command until it is known never to run.
func (c *Client) awaitOtherCommand(ctx context.Context, x, earlier *call) error {
	unresolved := c.awaitResolved(ctx, x, earlier)
	if unresolved == nil {
		return nil
	}
	err := x.labelUsed()
	err.Cause = unresolved.Cause
	return err
}

// awaitResolved blocks until an earlier request, which may be nil, is resolved.
func (c *Client) awaitResolved(ctx context.Context, x, earlier *call) *Error {
	if earlier == nil {
		return nil
	}
	select {
	case <-earlier.done:
		return nil
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	err := earlier.noResponseError("an earlier request with this label is still unresolved")
	if e := c.engine; e.stream == nil && e.connErr != nil {
		err.Message += "; no connection: " + describeConnError(e.connErr.Error())
	}
	err.Op = x.op
	err.Cause = grace.ContextError(ctx)
	return err
}

const closedBeforeLookup = "the client was closed before the label was looked up"

// find looks up the label of x, which must be claimed and have no unresolved request.
func (c *Client) find(x *call) (journal.Entry, error) {
	if c.closing.Load() {
		return journal.Entry{}, x.fail(CodeClosed, Unknown, closedBeforeLookup)
	}
	entry, err := c.journal.FindLatest(x.label, c.takeChanges)
	if err != nil {
		return entry, x.fail(CodeJournalFailed, Unknown, err.Error())
	}
	return entry, nil
}

// verifyCluster sends a read to verify that the client is connected to the journal's cluster, or to
// one that has replaced it.
func (c *Client) verifyCluster(ctx context.Context, x *call) *Error {
	get := &kvoncev1.Get{Key: []byte(x.label)}
	read := &kvoncev1.Read{Kind: &kvoncev1.Read_Get{Get: get}, Consistency: kvoncev1.Consistency_SERIALIZABLE}
	_, err := c.do(ctx, newRead(x.op, read))
	// A permission error also confirms that this is the right cluster.
	if err == nil || err.Code == convert.Code(kvoncev1.Code_NOT_ALLOWED) {
		return nil
	}
	err.Outcome = Unknown
	err.Message = "the journal's cluster could not be verified: " + err.Message
	return err
}

// replay returns a response from the journal. It first verifies the cluster, because the write may
// never have been applied in another one. It then looks up the label again, because switching to a
// restored cluster updates the journal.
func (c *Client) replay(ctx context.Context, x *call, response *kvoncev1.Response) (Result, error) {
	if err := c.verifyCluster(ctx, x); err != nil {
		return Result{}, err
	}
	entry, err := c.find(x)
	if err != nil {
		return Result{}, err
	}
	if entry.Answer != nil { // The response is nil if the label was removed in the meantime.
		response = entry.Answer
	}
	response.Replayed = true
	if classify(response) == appliedWithResponse {
		return x.result(response, nil)
	}
	return x.result(nil, convert.Error(x.op, "", response, convert.Outcome(response.GetOutcome())))
}
