package client

import (
	"context"
	"fmt"

	"github.com/kvonce/kvonce/client/internal/grace"
)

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
		c.driver.Stop()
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
	if n := c.runningHandlers.Load(); n > 0 {
		c.config.Log.Warn("closing the client while handlers are running, so their results cannot be recorded; "+
			"wait for them first", "handlers", n)
	}
	unresolved, err := c.driver.Deregister(ctx)
	if unresolved != nil {
		return (*UnresolvedError)(unresolved)
	}
	return err
}
