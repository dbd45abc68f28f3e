package engine

import (
	"context"
	"time"
)

// Write is one command that runs exactly once, under the driver's registration.
type Write struct {
	driver *Driver
	call   *call
}

// PendingError reports that a write has an unknown outcome. The driver keeps retrying the write
// until the outcome is known, or can no longer be determined.
type PendingError struct {
	Err   *Error
	Write Write
}

// Error returns the text of Err.
func (e *PendingError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *PendingError) Unwrap() error { return e.Err }

// NewWrite returns a write that has its own copy of the command, and has not been sent.
func (d *Driver) NewWrite(cmd Command) Write {
	return Write{driver: d, call: newCommand(kindWrite, cmd)}
}

// Run sends the write, and waits until it has finished or ctx is done. It must be called only once.
// The error is an *Error or a *PendingError.
func (w Write) Run(ctx context.Context) (Result, error) {
	r, err := w.driver.send(ctx, w.call)
	if err != nil && err.Outcome == Unknown {
		return Result{}, &PendingError{Err: err, Write: w}
	}
	result, failure := w.call.result(r.Response, err)
	if failure == nil && wroteEphemeral(w.call.command, result.Succeeded) {
		result.Lifetime = w.Lifetime()
	}
	return result, failure
}

// Done returns a channel that is closed when a write that was sent has finished.
func (w Write) Done() <-chan struct{} { return w.call.done }

// Result returns the result of a write that has finished.
func (w Write) Result() (Result, error) { return w.driver.lateResult(w.call) }

// Cancel makes further attempts send a cancellation instead of the write. It does not wait.
func (w Write) Cancel() { w.driver.cancelCall(w.call) }

// Lifetime returns the lifetime of the registration under which the write was sent.
func (w Write) Lifetime() *Lifetime { return w.driver.lifetimeOf(w.call) }

// lateResult holds the mutex, because the response cache may evict the response concurrently.
func (d *Driver) lateResult(x *call) (Result, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	result, err := x.result(x.response, x.err)
	if err == nil && wroteEphemeral(x.command, result.Succeeded) {
		result.Lifetime = d.lifetimeLocked(x.identity)
	}
	return result, err
}

func (d *Driver) cancelCall(x *call) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.cancel(x, time.Now())
	d.wakeLocked()
}

func (d *Driver) lifetimeOf(x *call) *Lifetime {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lifetimeLocked(x.identity)
}
