package engine

import (
	"context"
	"time"
)

// UnresolvedWrites describes the writes whose outcome was still unknown when their client closed.
type UnresolvedWrites struct {
	ClientID uint64
	// Unknown is their number.
	Unknown int
	// Told reports that the cluster confirmed the close, so none of them can be applied later.
	Told bool
}

// Deregister rejects new calls, fails the unsent ones, waits for the others, and closes the
// registration. It returns when ctx is done, at the latest. At most one result is not nil.
func (d *Driver) Deregister(ctx context.Context) (*UnresolvedWrites, error) {
	d.rejectNewCalls()
	d.awaitDrained(ctx)

	d.mu.Lock()
	closeCall, unresolved := d.engine.deregister()
	d.wakeLocked()
	d.mu.Unlock()
	if closeCall == nil {
		return unresolved, nil
	}

	err := d.awaitOwnCall(ctx, closeCall)
	if unresolved != nil {
		unresolved.Told = err == nil
		return unresolved, nil
	}
	return nil, err
}

func (d *Driver) rejectNewCalls() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.close()
	d.wakeLocked()
}

func (d *Driver) isClosing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.engine.closing
}

// awaitDrained waits until all calls have finished. It reserves part of ctx's remaining time for
// the close request.
func (d *Driver) awaitDrained(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); ok {
		left := time.Until(deadline)
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, left-min(left/4, maxCloseReserve))
		defer cancel()
	}
	select {
	case <-d.engine.drained:
	case <-ctx.Done():
	}
}

// Stop ends all goroutines, fails all remaining calls and closes the journal. It sends nothing, so
// without Deregister, the cluster sees a client that has crashed.
func (d *Driver) Stop() {
	d.mu.Lock()
	d.engine.close()
	d.mu.Unlock()

	d.cancel()
	d.watches.conns.close()
	d.sessionConns.close()
	d.queryConns.close()
	d.goroutines.Wait()

	d.mu.Lock()
	d.engine.deregistering = true
	d.engine.endCalls()
	d.mu.Unlock()
	d.closeJournal()
}
