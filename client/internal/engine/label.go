package engine

import (
	"context"
	"errors"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// WriteLabeled is like Write.Run, but returns the journaled response if the label has one.
func (d *Driver) WriteLabeled(ctx context.Context, label string, cmd Command) (Result, error) {
	x := newCommand(kindWrite, cmd)
	x.label = label
	release, err := d.claim(ctx, x)
	if err != nil {
		return Result{}, err
	}
	defer release()
	return d.replayOrRun(ctx, x)
}

// CheckUnused returns an error unless any command may take the label.
func (d *Driver) CheckUnused(ctx context.Context, op, label string) error {
	x := newCall(kindWrite, op)
	x.label = label
	release, err := d.claim(ctx, x)
	if err != nil {
		return err
	}
	defer release()
	if err := d.awaitOtherCommand(ctx, x, d.unresolved(label)); err != nil {
		return err
	}
	entry, err := d.find(x)
	if err != nil {
		return err
	}
	if entry.Response != nil {
		return x.labelUsed()
	}
	return nil
}

// Forget removes a label from the journal, unless its write is unresolved.
func (d *Driver) Forget(ctx context.Context, label string) error {
	x := newCall(kindWrite, "forget")
	x.label = label
	release, err := d.claim(ctx, x)
	if err != nil {
		return err
	}
	defer release()
	d.mu.Lock()
	if d.engine.recorder.labeled[label] != nil {
		d.mu.Unlock()
		return x.fail(codeUnanswered, Unknown, "the request with this label is still unresolved")
	}
	d.engine.recorder.record(journal.Forget(label))
	d.mu.Unlock()
	if err := d.sync(); err != nil {
		return x.fail(codeJournalFailed, NotApplied, err.Error())
	}
	return nil
}

// claim blocks until no other call is using the label of x, claims the label, and returns a
// function that releases it.
func (d *Driver) claim(ctx context.Context, x *call) (release func(), err error) {
	switch {
	case d.journal == nil:
		return nil, x.fail(codeLabelInvalid, NotApplied, "labels require a journal (client.WithJournal)")
	case x.label == "" || len(x.label) > MaxLabelBytes:
		return nil, x.fail(codeLabelInvalid, NotApplied, "a label must be 1 to 1024 bytes long")
	}
	for {
		used := d.tryClaim(x.label)
		if used == nil {
			return func() { d.release(x.label) }, nil
		}
		select {
		case <-used:
		case <-ctx.Done():
			err := x.fail(codeUnanswered, Unknown, "another call with this label is in progress")
			err.Cause = grace.ContextError(ctx)
			return nil, err
		}
	}
}

// tryClaim claims a label and returns nil. If the label is in use, it instead returns a channel
// that is closed when the label is released.
func (d *Driver) tryClaim(label string) (used chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if used = d.labels[label]; used == nil {
		d.labels[label] = make(chan struct{})
	}
	return used
}

func (d *Driver) release(label string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	close(d.labels[label])
	delete(d.labels, label)
}

// replayOrRun returns the journaled response for the label of x if there is one, and otherwise runs
// x.
func (d *Driver) replayOrRun(ctx context.Context, x *call) (Result, error) {
	if err := d.awaitEarlier(ctx, x); err != nil {
		return Result{}, err
	}
	entry, err := d.find(x)
	if err != nil {
		return Result{}, err
	}
	fences, same := x.repeats(entry.Command)
	switch {
	case entry.Response == nil: // No command with this label has run, and none can.
	case !same:
		return Result{}, x.labelUsed()
	case !x.hasNewFence(entry):
		x.fences = fences
		return d.replay(ctx, x, entry.Response)
	}
	result, err := Write{driver: d, call: x}.Run(ctx)
	var outdated *Error
	if errors.Is(err, errJournalOutdated) && errors.As(err, &outdated) {
		outdated.Outcome = Unknown // The missing part of the journal may record that the command ran.
	}
	_ = d.sync() // If the sync fails, the result is still valid, and the next process can fetch it again.
	return result, err
}

// labelUsed returns the error for a command whose label belongs to another. Its outcome is Unknown,
// because the label stands for the caller's request, which the other command may have carried out.
func (c *call) labelUsed() *Error {
	return c.fail(codeLabelUsed, Unknown, "the label belongs to a different command, which may have been applied; "+
		"do not repeat this write, but call Recall to get the result of that command")
}

// unresolved returns the unresolved request with a label, or nil. Such a request comes from a
// caller that stopped waiting or from a process that was killed.
func (d *Driver) unresolved(label string) *call {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.engine.recorder.labeled[label]
}

// awaitEarlier blocks until any earlier request with the same label as x is resolved.
func (d *Driver) awaitEarlier(ctx context.Context, x *call) error {
	earlier := d.unresolved(x.label)
	if earlier == nil {
		return nil
	}
	if !d.adopt(x, earlier) {
		return d.awaitOtherCommand(ctx, x, earlier)
	}
	if err := d.awaitResolved(ctx, x, earlier); err != nil {
		return &PendingError{Err: err, Write: Write{driver: d, call: earlier}}
	}
	return nil
}

// adopt reports whether x repeats an earlier request. If so, it makes that request return its
// result in the form that the caller of x expects.
func (d *Driver) adopt(x, earlier *call) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	fences, same := x.repeats(earlier.command)
	if same {
		earlier.op = x.op
		earlier.conditional = x.conditional
		earlier.refreshes = x.refreshes
		earlier.fences = fences
	}
	return same
}

// awaitOtherCommand is like awaitResolved for a request whose command differs from that of x. The
// label belongs to that command until it is known never to run.
func (d *Driver) awaitOtherCommand(ctx context.Context, x, earlier *call) error {
	unresolved := d.awaitResolved(ctx, x, earlier)
	if unresolved == nil {
		return nil
	}
	err := x.labelUsed()
	err.Cause = unresolved.Cause
	return err
}

// awaitResolved blocks until an earlier request, which may be nil, is resolved.
func (d *Driver) awaitResolved(ctx context.Context, x, earlier *call) *Error {
	if earlier == nil {
		return nil
	}
	select {
	case <-earlier.done:
		return nil
	case <-ctx.Done():
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	err := earlier.noResponseError("an earlier request with this label is still unresolved")
	if e := d.engine; e.stream == nil && e.connErr != nil {
		err.Message += "; no connection: " + describeConnError(e.connErr.Error()) + e.routeSuffix()
	}
	err.Op = x.op
	err.Cause = grace.ContextError(ctx)
	return err
}

const closedBeforeLookup = "the client was closed before the label was looked up"

// find looks up the label of x, which must be claimed and have no unresolved request.
func (d *Driver) find(x *call) (journal.Entry, error) {
	if d.isClosing() {
		return journal.Entry{}, x.fail(codeClosed, Unknown, closedBeforeLookup)
	}
	entry, err := d.journal.FindLatest(x.label, d.takeChanges)
	if err != nil {
		return entry, x.fail(codeJournalFailed, Unknown, err.Error())
	}
	return entry, nil
}

// verifyCluster sends a read to verify that the client is connected to the journal's cluster, or to
// one that has replaced it.
func (d *Driver) verifyCluster(ctx context.Context, x *call) *Error {
	get := &kvoncev1.Get{Key: []byte(x.label)}
	read := &kvoncev1.Read{Kind: &kvoncev1.Read_Get{Get: get}, Consistency: kvoncev1.Consistency_SERIALIZABLE}
	_, err := d.Read(ctx, x.op, read)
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
func (d *Driver) replay(ctx context.Context, x *call, response *kvoncev1.Response) (Result, error) {
	if err := d.verifyCluster(ctx, x); err != nil {
		return Result{}, err
	}
	entry, err := d.find(x)
	if err != nil {
		return Result{}, err
	}
	if entry.Response != nil { // The response is nil if the label was removed in the meantime.
		response = entry.Response
	}
	response.Replayed = true
	if classify(response) == appliedWithResponse {
		return x.result(response, nil)
	}
	return x.result(nil, convert.Error(x.op, "", response, convert.Outcome(response.GetOutcome())))
}
