//go:build !windows

package lossfs

import (
	"strings"
	"sync"
	"syscall"
	"time"
)

// Counters holds statistics since the file system was mounted. Power cuts do not reset them.
type Counters struct {
	// Syncs counts the fsync and fdatasync calls on files and directories.
	Syncs uint64
	// LostBytes counts the bytes that power cuts discarded from files that still had a name. Each
	// unsynced page counts in full, except that a file's last page counts only up to the end of the
	// file.
	LostBytes uint64
	// FailedReads counts the reads that failed because of FailReads.
	FailedReads uint64
}

// faults holds the faults that are enabled on a file system. They persist across power cuts.
type faults struct {
	mu       sync.Mutex
	counters Counters

	syncErr syscall.Errno // the error for the next sync

	delay   time.Duration
	changed chan struct{} // closed when delay changes

	writeErr syscall.Errno
	scope    string // the path prefix to which syncErr and writeErr apply

	readErr    syscall.Errno
	unreadable []string // the paths to which readErr applies
}

func newFaults() *faults { return &faults{changed: make(chan struct{})} }

// FailSync makes the next fsync or fdatasync of any file or directory fail with err, such as
// syscall.EIO. Later syncs are not affected. Passing 0 cancels a pending failure.
func (v *FS) FailSync(err syscall.Errno) {
	v.faults.mu.Lock()
	defer v.faults.mu.Unlock()
	v.faults.syncErr = err
}

// DelaySync makes every fsync and fdatasync take at least d, including those already in progress.
// Passing 0 removes the delay. A process that is killed during a sync does not exit until the sync
// returns.
func (v *FS) DelaySync(d time.Duration) {
	v.faults.mu.Lock()
	defer v.faults.mu.Unlock()
	v.faults.setDelay(d)
}

// FailWrites makes every operation that needs disk space fail with err, such as syscall.ENOSPC or
// syscall.EIO. This covers all writes, even those in place, as well as creating files and extending
// them by truncation. Passing 0 clears the fault.
func (v *FS) FailWrites(err syscall.Errno) {
	v.faults.mu.Lock()
	defer v.faults.mu.Unlock()
	v.faults.writeErr = err
}

// Confine limits FailSync and FailWrites to paths that begin with prefix, relative to the
// mountpoint. Without this limit, nearly every fault hits the busiest file. An empty prefix removes
// the limit.
func (v *FS) Confine(prefix string) {
	v.faults.mu.Lock()
	defer v.faults.mu.Unlock()
	v.faults.scope = prefix
}

// Counters returns the current statistics.
func (v *FS) Counters() Counters {
	v.faults.mu.Lock()
	defer v.faults.mu.Unlock()
	return v.faults.counters
}

// writeError returns the injected error for an operation that needs disk space at path, or 0.
func (x *faults) writeError(path string) syscall.Errno {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !strings.HasPrefix(path, x.scope) {
		return 0
	}
	return x.writeErr
}

// nextSyncError counts a sync of path and returns the injected error for it, or 0.
func (x *faults) nextSyncError(path string) syscall.Errno {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.counters.Syncs++
	if !strings.HasPrefix(path, x.scope) {
		return 0
	}
	err := x.syncErr
	x.syncErr = 0
	return err
}

// wait blocks until the sync delay has elapsed, or until a power cut closes the died channel.
func (x *faults) wait(died <-chan struct{}) {
	start := time.Now()
	for {
		x.mu.Lock()
		remaining, changed := x.delay-time.Since(start), x.changed
		x.mu.Unlock()
		if remaining <= 0 {
			return
		}
		select {
		case <-time.After(remaining):
		case <-changed:
		case <-died:
			return
		}
	}
}

// setDelay sets the sync delay and wakes the waiting syncs. The caller must hold x.mu.
func (x *faults) setDelay(d time.Duration) {
	x.delay = d
	close(x.changed)
	x.changed = make(chan struct{})
}

// release removes the sync delay, so that waiting syncs do not block an unmount.
func (x *faults) release() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.setDelay(0)
}

func (x *faults) addLostBytes(bytes int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.counters.LostBytes += uint64(bytes)
}
