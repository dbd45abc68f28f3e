package sqlinbox

import (
	"context"
	"database/sql"
	"errors"
	"slices"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/label"
)

// Apply is [Inbox.Process] for a receive loop that only needs to know how to settle the message.
// Acknowledge it if the error is nil, which includes a duplicate and a stale message. Dead-letter it
// if [NeedsDeadLetter] is true for the error. Otherwise retry it, and do not move past it.
//
// handle must write through a joined pool, with the context that it receives. It must wrap a
// permanent error, such as a malformed body, in [consume.GiveUp]. Like Process, Apply records no
// failure or rejection, and ignores [WithMaxAttempts].
func (x *Inbox) Apply(ctx context.Context, m consume.Message, handle func(context.Context) error) error {
	call := &processCall{Inbox: x, message: m, canDeadLetter: true}
	if handle != nil {
		call.handler = func(ctx context.Context, _ *sql.Tx, _ consume.Message) ([]byte, error) { return nil, handle(ctx) }
	}
	if err := call.check(ctx); err != nil {
		return err
	}
	if err := m.Validate(); err != nil {
		x.logger.Warn("a message is invalid", label.LogArgs(m.Key, m.CorrelationID, "consumer", x.consumer, "err", err)...)
		return deadLetterError{err}
	}
	defer x.requests.MaintainIfDue()
	_, err := call.run(ctx)
	switch {
	case codeOf(err) == codeStale && !isUnsetSequence(err):
		return nil
	case ctx.Err() != nil:
		// In a shutdown, even a dead letter could commit an offset past a failed message.
		return err
	case isPermanent(err):
		return deadLetterError{err}
	}
	return err
}

// NeedsDeadLetter reports whether err is an error of [Inbox.Apply] that no retry can fix: the message
// is invalid, conflicts with an earlier one, is dead or uncertain, or its handler gave up. It is
// false for a fault that affects every message, such as a missing table, and during a shutdown.
func NeedsDeadLetter(err error) bool {
	marked, ok := errors.AsType[deadLetterError](err)
	// A mark further inside is the error of a handler or a context, and concerns another message.
	return ok && outermost(marked) == outermost(err)
}

type deadLetterError struct{ error }

func (e deadLetterError) Unwrap() error { return e.error }

func isPermanent(err error) bool {
	verdicts := []consume.Code{codeConflict, codeDead, codeUncertain}
	return slices.Contains(verdicts, codeOf(err)) || isUnsetSequence(err) || consume.IsGiveUp(err)
}
