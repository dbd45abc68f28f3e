package sqlinbox

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// maxRepeats is how often Process calls a handler again after a transient error.
const maxRepeats = 10

// Process applies one message from your own receive loop, unless it was already applied. It commits
// the key and the changes of h in a new transaction, which joined pools and kvpgx.Adapt find in the
// context that h receives. It also deletes expired rows, in the background. [Inbox.Apply] is simpler
// if you need neither the transaction nor the receipt.
//
// Acknowledge the message if the error is nil or matches [consume.ErrStale]. No retry can help after
// [consume.ErrConflict], [consume.ErrDead], [consume.ErrUncertain] or an error that
// [consume.Message.Validate] also returns. [consume.IsGiveUp] reports that h has rejected the message,
// which Process does not record. After any other error, including a panic or timeout of h, your loop
// decides when to retry or dead-letter the message. Process therefore ignores
// [consume.Message.Delivery], [consume.RetryLater] and [WithMaxAttempts].
//
// Until ctx is done, Process waits while the database cannot start h, or while a Citus node is down.
// It repeats h up to 10 times after a deadlock, a serialization failure, a lock timeout or a lost
// connection. A rejected commit, a wrong password, a missing permission and a missing table are
// returned at once. The error's outcome covers all attempts.
//
// A call that starts after ctx is done fails even for a duplicate, so that a loop cannot commit its
// offset past a message that failed in a shutdown. A call in progress starts no handler after that,
// and cancels the context of a running one. Its transaction has 5 more seconds in which to commit.
//
// Process fails if ctx belongs to a running handler of a request or message on the same pool. Use
// [Inbox.Once] there.
func (x *Inbox) Process(ctx context.Context, m consume.Message, h Handler) (consume.Receipt, error) {
	call := &processCall{Inbox: x, message: m, handler: h}
	if err := call.check(ctx); err != nil {
		return consume.Receipt{}, err
	}
	if err := m.Validate(); err != nil {
		return consume.Receipt{}, err
	}
	defer x.requests.MaintainIfDue()
	return call.run(ctx)
}

// processCall is one call of Process or Apply, across its attempts. Between attempts it holds no connection.
type processCall struct {
	*Inbox
	message consume.Message
	handler Handler
	// canDeadLetter is set if the caller dead-letters a message that probably lacks its sequence.
	canDeadLetter bool
	// waits counts all failed attempts, and repeats those that count toward maxRepeats.
	waits, repeats int
	// mayHaveCommitted is set once an attempt has had an unknown outcome.
	mayHaveCommitted bool
}

// check rejects a call whose fault is not in its message.
func (c *processCall) check(ctx context.Context) error {
	switch {
	case c.handler == nil:
		return failure(codeInvalidArgument, "the handler must not be nil")
	case ctx.Err() != nil:
		return &consume.Error{Op: op, Code: consume.CodeNotSent, Outcome: consume.NotApplied,
			Cause: grace.ContextError(ctx)}
	case sqljoin.InHandler(ctx, c.db.Pool):
		return failure(codeInvalidArgument, "this call would commit separately from the request or message whose "+
			"handler has called it, and could wait for it forever; call Once with that handler's transaction instead")
	}
	return nil
}

func (c *processCall) run(ctx context.Context) (consume.Receipt, error) {
	for {
		receipt, handled, err := c.attempt(ctx)
		if err == nil || !c.shouldRetry(handled, err) {
			return receipt, err
		}
		c.wait(ctx, handled, err)
		if ctx.Err() != nil {
			return consume.Receipt{}, &consume.Error{Op: op, Code: consume.CodeUnavailable, Outcome: consume.OutcomeOf(err),
				Cause: fmt.Errorf("%w while waiting to retry: %w", grace.ContextError(ctx), err)}
		}
	}
}

// attempt runs one transaction, and reports whether the handler was called.
func (c *processCall) attempt(ctx context.Context) (_ consume.Receipt, handled bool, err error) {
	defer c.warnWhileSlow()()
	start, r := time.Now(), c.newRecord(&c.message)
	r.canDeadLetter = c.canDeadLetter
	handled, err = c.applyMessage(ctx, messageTx{record: r, handler: c.handler, prepared: c.lastingStatements(),
		interrupted: ctx.Err})
	duplicate, err := r.conclude(err)
	if err != nil {
		c.includeEarlierAttempts(err)
	}
	c.report(&c.message, duplicate, err, start)
	if err != nil {
		return consume.Receipt{}, handled, err
	}
	return consume.Receipt{Duplicate: duplicate, Result: r.result}, handled, nil
}

// includeEarlierAttempts makes the outcome of err unknown if an earlier attempt may have committed,
// unless this attempt has found or committed the key.
func (c *processCall) includeEarlierAttempts(err error) {
	switch e := outermost(err); {
	case e.Outcome == consume.Unknown:
		c.mayHaveCommitted = true
	case c.mayHaveCommitted && !foundFinished(err):
		e.Outcome = consume.Unknown
	}
}

// shouldRetry also counts the retries that are limited.
func (c *processCall) shouldRetry(handled bool, err error) bool {
	switch {
	case !handled: // The message cannot be the cause, and many loops would skip it after an error.
		return codeOf(err) == consume.CodeUnavailable
	case isConfigurationError(err):
		return false
	case sqldb.IsNodeDown(err):
		return true
	case c.mayPassOnRetry(err):
		c.repeats++
		return c.repeats <= maxRepeats
	}
	return false // The handler has failed, or the database has rejected its commit.
}

func (c *processCall) wait(ctx context.Context, handled bool, cause error) {
	c.waits++
	switch {
	case ctx.Err() != nil:
	case handled: // Even one deadlock can cost a second, and repeats the handler's other effects.
		c.warn("the database has failed a handler's transaction; calling it again", "attempts", c.waits, "err", cause)
	case c.waits > quietWaits:
		c.warn("a message is waiting for the database; trying again", "attempts", c.waits, "err", cause)
	}
	sleep(ctx, waitBackoff.Delay(c.waits-1))
}

// warnWhileSlow repeats its warning until the returned function is called, because the throttle may
// have suppressed the first one for another message.
func (c *processCall) warnWhileSlow() (finished func()) {
	start := time.Now()
	running, stopRepeating := context.WithCancel(context.Background())
	stopTimer := whenSlow(func() {
		for running.Err() == nil {
			c.warn(slowWarning, "call", "Process", "elapsed", time.Since(start).Round(time.Second))
			sleep(running, slowAfter)
		}
	})
	return func() {
		stopTimer()
		stopRepeating()
	}
}

// warn is throttled, because an outage affects all of a service's loops at once.
func (c *processCall) warn(text string, args ...any) {
	c.waitLog.Warn(text, label.LogArgs(c.message.Key, c.message.CorrelationID, args...)...)
}
