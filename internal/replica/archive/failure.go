package archive

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func corrupt(format string, args ...any) error {
	return fmt.Errorf("%w: %s", inbox.ErrArchiveCorrupt, fmt.Sprintf(format, args...))
}

// classify separates corruption, which a restart cannot fix, from other storage errors.
func classify(err error) error {
	switch {
	case errors.Is(err, inbox.ErrArchiveCorrupt), errors.Is(err, ErrFailed):
		return err
	case pebble.IsCorruptionError(err) && !isSystemError(err), errors.Is(err, fs.ErrNotExist):
		return corrupt("%v", err)
	}
	return fmt.Errorf("%w (%w); check the disk and its free space, then restart the node", ErrFailed, err)
}

// classifyValidation treats an error from opening the database read-only as corruption, unless the
// operating system caused it. Pebble does not label all the content that it cannot decode.
func classifyValidation(err error) error {
	if err == nil || isSystemError(err) || errors.Is(err, inbox.ErrArchiveCorrupt) {
		return err
	}
	return corrupt("%v", err)
}

func isSystemError(err error) bool {
	_, ok := errors.AsType[syscall.Errno](err)
	return ok && !errors.Is(err, fs.ErrNotExist)
}

// health tracks whether the store is usable, which ends when it is closed or fails.
type health struct {
	// Every operation holds a read lock on the open mutex, and Close holds the write lock.
	open   sync.RWMutex
	closed bool

	failOnce sync.Once
	failed   chan struct{}
	failure  error       // set before the failed channel is closed
	report   func(error) // see Options.Failed
	misread  atomic.Bool // whether a read of a table has failed; see guardedFS
}

// whileOpen calls f if the store is usable, and keeps it open meanwhile. Calls must not be nested.
func (h *health) whileOpen(f func() error) error {
	h.open.RLock()
	defer h.open.RUnlock()
	if err := h.usable(); err != nil {
		return err
	}
	return f()
}

func (h *health) usable() error {
	if h.closed {
		return ErrClosed
	}
	return h.Err()
}

func (h *health) Err() error {
	select {
	case <-h.failed:
		return h.failure
	default:
		return nil
	}
}

// fail marks the store as unusable, and returns the first error that caused it to fail. It does
// nothing if err is nil.
func (h *health) fail(err error) error {
	if err == nil {
		return nil
	}
	h.failOnce.Do(func() {
		h.failure = classify(err)
		close(h.failed)
		if h.report != nil {
			h.report(h.failure)
		}
	})
	return h.failure
}

// failRead is like fail, for an unreadable or corrupt table.
func (h *health) failRead(err error) {
	if h.fail(err) != nil {
		h.misread.Store(true)
	}
}

// supervise runs f and returns its result. If the store fails first, supervise returns that failure
// instead. After a stall or a fatal error in Pebble, f may never return.
func (h *health) supervise(f func() error) error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		return err
	case <-h.failed:
		return h.failure
	}
}
