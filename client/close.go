package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxCloseReserve is the maximum part of Close's timeout that is reserved for deregistering.
const maxCloseReserve = time.Second

// UnresolvedError is returned by [Client.Close] when some writes still have an unknown outcome.
type UnresolvedError struct {
	ClientID uint64 // the client that sent the writes
	Unknown  int    // the number of writes or batches that may have been applied, or still may be
	Told     bool   // the cluster confirmed the close, so none of the writes can be applied later
}

// Error reports the number of unresolved writes.
func (e *UnresolvedError) Error() string {
	return fmt.Sprintf("close: %d requests of client %d have an unknown outcome", e.Unknown, e.ClientID)
}

// Close fails unsent calls, waits for all sent writes to be resolved, and deregisters the client,
// which deletes the client's ephemeral keys. Close then releases the client's locks. Later calls
// fail with [ErrClosed], as does a call that its batch has skipped. A second Close waits for the
// first and returns the same result.
//
// Close returns when ctx is done, at the latest. It returns an [*UnresolvedError] if outcomes are
// still unknown, or another error if deregistration failed; the client then expires after its TTL.
// A client with a journal and unresolved writes stays registered, so that the next process can
// resume the registration.
func (c *Client) Close(ctx context.Context) error {
	if c.closing.CompareAndSwap(false, true) {
		c.closeErr = c.close(ctx)
		// Release the locks last, so that writes made through a lock finish while the lock is still
		// held.
		c.closeLockClients(ctx)
		c.shutDown()
		close(c.closed)
		return c.closeErr // more informative than ctx.Err(), even if ctx is done
	}
	select {
	case <-c.closed:
		return c.closeErr
	case <-ctx.Done():
		return grace.ContextError(ctx)
	}
}

func (c *Client) close(ctx context.Context) error {
	if n := c.leasedHandlers.Load(); n > 0 {
		c.config.Log.Warn("closing the client while handlers are running, so their results cannot be recorded; "+
			"wait for them first", "handlers", n)
	}
	c.mu.Lock()
	c.engine.close()
	c.wakeLocked()
	c.mu.Unlock()
	c.awaitDrained(ctx)
	c.mu.Lock()
	closeCall, unresolved := c.engine.deregister()
	c.wakeLocked()
	c.mu.Unlock()
	if closeCall == nil {
		return asUnresolved(unresolved)
	}
	select {
	case <-closeCall.done:
	case <-ctx.Done():
	}
	return c.closeResult(ctx, closeCall, unresolved)
}

// awaitDrained waits until all calls have finished. It reserves part of ctx's remaining time for
// the close request.
func (c *Client) awaitDrained(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); ok {
		left := time.Until(deadline)
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, left-min(left/4, maxCloseReserve))
		defer cancel()
	}
	select {
	case <-c.engine.drained:
	case <-ctx.Done():
	}
}

// deregister fails all unfinished calls, and queues a close request if the client has a
// registration that should be closed.
func (e *engine) deregister() (closeCall *call, unresolved *UnresolvedError) {
	e.deregistering = true
	e.failUnsent(CodeClosed, "") // The unsent calls here are releases of grants that arrived late.
	// A client with a journal stays registered while writes are unresolved, so that the next
	// process can determine their outcomes.
	stayRegistered := e.recorder != nil && (e.stopped != nil || (e.id != nil && (e.id.resumed || e.id.window.unresolved > 0)))
	if id := e.id; id != nil && !id.ended && !stayRegistered {
		closeCall = newCall(kindClose, "close")
		// Setting the Unresolved field makes the cluster keep a tombstone. A client with a journal
		// always sets the field, because the tombstone is also needed to detect an outdated copy of
		// the journal.
		closeCall.closeRequest = &kvoncev1.Close{FirstOutstanding: id.window.first, Unresolved: id.window.unresolved > 0 || e.recorder != nil}
	}
	if n := e.endCalls(); n > 0 {
		unresolved = &UnresolvedError{Unknown: n}
		if e.id != nil {
			unresolved.ClientID = e.id.id
		}
	}
	if closeCall != nil {
		e.retries.add(closeCall, time.Time{})
	}
	return closeCall, unresolved
}

// endCalls fails all unfinished calls and returns how many of them have an unknown outcome.
func (e *engine) endCalls() (unknown int) {
	for _, c := range e.openCalls() {
		switch {
		case c.finished:
		case c.kind == kindRead || c.attempts.noEffect():
			e.finish(c, nil, c.fail(CodeClosed, NotApplied, ""), 0)
		default:
			unknown++
			e.finish(c, nil, c.fail(CodeClosed, Unknown, "the client was closed before the outcome was known"), keepResponse)
		}
	}
	return unknown
}

// openCalls returns the application's calls that have been sent and have not finished.
func (e *engine) openCalls() []*call {
	open := slices.Concat(e.resends.calls, e.retries.calls)
	for s := range e.streams {
		for _, f := range s.pending {
			if f.call != nil {
				open = append(open, f.call)
			}
		}
	}
	return slices.DeleteFunc(open, func(c *call) bool { return c.finished || c.kind == kindRegister || c.kind == kindClose })
}

func asUnresolved(err *UnresolvedError) error {
	if err == nil {
		return nil
	}
	return err
}

func (c *Client) closeResult(ctx context.Context, closeCall *call, unresolved *UnresolvedError) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if unresolved != nil {
		unresolved.Told = closeCall.finished && closeCall.err == nil
		return unresolved
	}
	if closeCall.finished {
		return asError(closeCall.err)
	}
	err := c.engine.waitError(closeCall)
	err.Cause = grace.ContextError(ctx)
	return err
}

// shutDown stops all goroutines, fails all remaining calls and closes the journal.
func (c *Client) shutDown() {
	c.mu.Lock()
	c.engine.close()
	c.mu.Unlock()
	c.cancel()
	c.watches.conns.close()
	c.sessionConns.close()
	c.queryConns.close()
	c.goroutines.Wait()
	c.mu.Lock()
	c.engine.deregistering = true
	c.engine.endCalls()
	c.mu.Unlock()
	c.closeJournal()
}
