package client

import (
	"context"
	"errors"

	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Labeled returns write methods that are deduplicated by label, even across process restarts. It
// requires [WithJournal]. The caller chooses the label, which identifies exactly one command:
//
//	r, err := c.Labeled("order-17").Increment(ctx, "orders", 1)
//
// Repeating the call with the same journal returns the original response. The command is sent again
// only if the earlier request is known not to have run and can no longer run, for example because
// it was cancelled. A different command with the same label fails with [ErrLabelUsed]. The response
// is journaled before the call returns. After [LabelRetention] or [Client.Forget], the command can
// run again. A rejection such as [ErrKeySpaceFull] is a response too, so call Forget to retry it.
//
// A repeated call may have a different fence (see [Commands.Fenced] and [OpCheckLock]). It still
// returns the original response, unless that is [ErrLockLost]: then it is sent with the new fence.
func (c *Client) Labeled(label string) Commands {
	return Commands{submit: func(ctx context.Context, cmd command) (Result, error) {
		x := newCommand(kindWrite, cmd)
		x.label = label
		release, err := c.claim(ctx, x)
		if err != nil {
			return Result{}, err
		}
		defer release()
		return c.labeled(ctx, x)
	}}
}

// Forget removes a label from the journal so that it can be reused. It fails with outcome [Unknown]
// while the label's write is unresolved.
//
// Use it to retry a rejected write. Do not use it after [ErrLabelUsed], because the label's first
// command may have been applied, and could then be repeated.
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
	case entry.Command != nil && !same:
		return Result{}, x.labelUsed()
	case entry.Answer != nil && !x.hasNewFence(entry):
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

func (c *call) labelUsed() *Error {
	return c.fail(CodeLabelUsed, NotApplied, "the label is already used for a different command, "+
		"which may have been applied; check its outcome before you choose a new label")
}

// awaitEarlier blocks until any earlier request with the same label as x is resolved. Such a
// request comes from a caller that stopped waiting or from a process that was killed.
func (c *Client) awaitEarlier(ctx context.Context, x *call) error {
	c.mu.Lock()
	earlier := c.engine.recorder.labeled[x.label]
	if earlier == nil {
		c.mu.Unlock()
		return nil
	}
	fences, same := x.repeats(earlier.command)
	if same {
		earlier.op, earlier.conditional, earlier.refreshes, earlier.fences = x.op, x.conditional, x.refreshes, fences
	}
	c.mu.Unlock()
	if !same {
		return x.labelUsed()
	}
	select {
	case <-earlier.done:
		return nil
	case <-ctx.Done():
		c.mu.Lock()
		err := earlier.noResponseError("an earlier request with this label is still unresolved")
		if e := c.engine; e.stream == nil && e.connErr != nil {
			err.Message += "; no connection: " + describeConnError(e.connErr.Error())
		}
		c.mu.Unlock()
		err.Cause = grace.ContextError(ctx)
		return &UnknownError{err: err, client: c, call: earlier}
	}
}

// find flushes the pending changes to the journal and then looks up the label of x.
func (c *Client) find(x *call) (journal.Entry, error) {
	if c.closing.Load() {
		return journal.Entry{}, x.fail(CodeClosed, Unknown, "the client was closed before the label was looked up")
	}
	err := c.sync()
	if err != nil {
		return journal.Entry{}, x.fail(CodeJournalFailed, Unknown, err.Error())
	}
	entry, err := c.journal.Find(x.label)
	if err != nil {
		return entry, x.fail(CodeJournalFailed, Unknown, err.Error())
	}
	return entry, nil
}

// replay returns a response from the journal. It first sends a read to verify that it is connected
// to the cluster that produced the response, because the write may never have been applied in
// another cluster. It then looks up the label again, because switching to a restored cluster
// updates the journal.
func (c *Client) replay(ctx context.Context, x *call, response *kvoncev1.Response) (Result, error) {
	read := &kvoncev1.Read{Kind: &kvoncev1.Read_Get{Get: &kvoncev1.Get{Key: []byte(x.label)}}, Consistency: kvoncev1.Consistency_SERIALIZABLE}
	// A permission error also confirms that this is the right cluster.
	if _, err := c.do(ctx, newRead(x.op, read)); err != nil && err.Code != wireCode(kvoncev1.Code_NOT_ALLOWED) {
		err.Outcome, err.Message = Unknown, "the journal has a response, but its cluster could not be verified: "+err.Message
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
	return x.result(nil, responseError(x, "", response, outcomeOf(response.GetOutcome())))
}

// outcomeOf converts a protocol outcome. REFUSED maps to Unknown, because it describes only the
// last attempt.
func outcomeOf(decision kvoncev1.Outcome) Outcome {
	switch decision {
	case kvoncev1.Outcome_APPLIED:
		return Applied
	case kvoncev1.Outcome_NOT_APPLIED:
		return NotApplied
	}
	return Unknown
}
