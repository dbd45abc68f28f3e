//go:build !windows

package lossfs

import (
	"slices"
	"strings"
	"syscall"
)

// FailReads makes all reads of the named files fail with an error such as syscall.EIO, as bad
// sectors would. Paths are relative to the mountpoint. Each call replaces the previous one. Passing
// 0 clears the fault.
func (v *FS) FailReads(err syscall.Errno, paths ...string) {
	v.faults.mu.Lock()
	v.faults.readErr, v.faults.unreadable = err, slices.Clone(paths)
	v.faults.mu.Unlock()

	v.mu.Lock()
	defer v.mu.Unlock()
	if v.session == nil {
		return
	}
	for _, path := range paths {
		if f := v.session.lookup(path); f != nil {
			// Drop the page cache, which would hide the fault. The call fails only if nothing is
			// cached.
			f.NotifyContent(0, 0)
		}
	}
}

// lookup returns the file at a path, or nil.
func (s *session) lookup(path string) *file {
	n := s.root.EmbeddedInode()
	for name := range strings.SplitSeq(path, "/") {
		if n = n.GetChild(name); n == nil {
			return nil
		}
	}
	f, _ := n.Operations().(*file)
	return f
}

// readError returns the error with which a read of f must fail, or 0.
func (s *session) readError(f *file) syscall.Errno {
	x := s.faults
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.readErr == 0 || !slices.ContainsFunc(x.unreadable, func(path string) bool { return s.lookup(path) == f }) {
		return 0
	}
	x.counters.FailedReads++
	return x.readErr
}
