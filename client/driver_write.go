package client

import (
	"context"
	"time"
)

// write is one command that runs exactly once, under the driver's registration.
type write struct {
	driver *driver
	call   *call
}

// pendingError reports that a write has an unknown outcome. The driver keeps retrying the write
// until the outcome is known, or can no longer be determined.
type pendingError struct {
	Err   *Error
	Write write
}

// Error returns the text of Err.
func (e *pendingError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *pendingError) Unwrap() error { return e.Err }

// NewWrite returns a write that has its own copy of the command, and has not been sent.
func (d *driver) NewWrite(cmd command) write {
	return write{driver: d, call: newCommand(kindWrite, cmd)}
}

// Run sends the write, and waits until it has finished or ctx is done. It must be called only once.
// The error is an *Error or a *pendingError.
func (w write) Run(ctx context.Context) (Result, error) {
	r, err := w.driver.send(ctx, w.call)
	if err != nil && err.Outcome == Unknown {
		return Result{}, &pendingError{Err: err, Write: w}
	}
	result, failure := w.call.result(r.Response, err)
	if failure == nil && wroteEphemeral(w.call.command, result.Succeeded) {
		result.Lifetime = w.Lifetime()
	}
	return result, failure
}

// Done returns a channel that is closed when a write that was sent has finished.
func (w write) Done() <-chan struct{} { return w.call.done }

// Result returns the result of a write that has finished.
func (w write) Result() (Result, error) { return w.driver.lateResult(w.call) }

// Cancel makes further attempts send a cancellation instead of the write. It does not wait.
func (w write) Cancel() { w.driver.cancelCall(w.call) }

// Lifetime returns the lifetime of the registration under which the write was sent.
func (w write) Lifetime() *lifetime { return w.driver.lifetimeOf(w.call) }

// lateResult holds the mutex, because the response cache may evict the response concurrently.
func (d *driver) lateResult(x *call) (Result, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	result, err := x.result(x.response, x.err)
	if err == nil && wroteEphemeral(x.command, result.Succeeded) {
		result.Lifetime = d.lifetimeLocked(x.identity)
	}
	return result, err
}

func (d *driver) cancelCall(x *call) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.cancel(x, time.Now())
	d.wakeLocked()
}

func (d *driver) lifetimeOf(x *call) *lifetime {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lifetimeLocked(x.identity)
}
