//go:build !windows

// Package lossfs is a FUSE file system that loses unsynced writes and fails on demand. Mounted at
// the data directory of a process under test, it simulates power cuts, stalls and full disks.
//
// A backing directory holds the durable state. These changes stay in memory until they are synced:
//
//   - Writes and truncations since the file's last fsync or fdatasync.
//   - Creations, hard links, renames and removals since the directory's last fsync. Changes to one
//     directory become durable in order, and so do changes to the names of one file. A rename
//     between directories becomes durable atomically.
//
// As on ext4, an fsync of a new file also persists its creation and earlier changes to its
// directory, but not a later rename or link. A file with a durable name and unsynced contents is
// empty after a power cut.
//
// As on Linux since 4.13, a failed fsync marks its pages clean. They remain readable and a later
// fsync succeeds, but a power cut loses them unless they are rewritten (Rebello et al., Can
// Applications Recover from fsync Failures?, USENIX ATC 2020).
//
// Limitations:
//
//   - A memory mapping may show the data of a failed write until shortly after the write returns.
//   - The backing directory is not synced, so a real power cut of the host can lose its data.
//   - Modes and timestamps are durable immediately. All files belong to the serving process's user.
//   - Symbolic links and special files other than sockets are not supported.
//   - Code that maps files into memory, such as bbolt, must run in another process. A page fault in
//     the serving process could deadlock.
package lossfs

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
)

// ErrNoFUSE means that FUSE is unavailable, or that this process is not permitted to use it.
var ErrNoFUSE = errors.New("lossfs: FUSE is not available")

// ErrBusy means that processes were still using the file system when it was unmounted. It is
// unmounted anyway, and operations on their open files fail.
var ErrBusy = errors.New("lossfs: files were still open")

// FS is a mounted file system. Its methods are safe for concurrent use.
type FS struct {
	backing, mountpoint string
	faults              *faults

	mu      sync.Mutex // guards session, and serializes power cuts and unmounts
	session *session   // nil when unmounted
}

// Mount mounts the contents of the backing directory at mountpoint. Both directories must exist,
// and neither may contain the other. The error wraps ErrNoFUSE if FUSE is unavailable.
//
// The caller must call Unmount. If this process dies first, access to the mountpoint fails with
// ENOTCONN until it is unmounted with umount -l.
func Mount(backing, mountpoint string) (*FS, error) {
	backing, err := filepath.Abs(backing)
	if err != nil {
		return nil, err
	}
	if mountpoint, err = filepath.Abs(mountpoint); err != nil {
		return nil, err
	}
	for _, dir := range []string{backing, mountpoint} {
		if _, err := os.ReadDir(dir); err != nil {
			return nil, err
		}
	}
	v := &FS{backing: backing, mountpoint: mountpoint, faults: newFaults()}
	if v.session, err = startSession(v); err != nil {
		return nil, err
	}
	return v, nil
}

// Unmount makes all changes durable, like a clean shutdown, and unmounts the file system. If
// processes are still using it, Unmount detaches it anyway and returns ErrBusy. Further calls do
// nothing.
func (v *FS) Unmount() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.session == nil {
		return nil
	}
	s := v.session
	v.session = nil
	v.faults.release()
	return errors.Join(s.syncAll(), s.stop(false))
}

// PowerCut discards everything that is not durable and remounts the file system, which then shows
// what a machine would find after a power cut. Operations on files that were open fail with EIO or
// ENOTCONN, so the caller should first kill the processes that use them. Injected faults stay
// enabled.
//
// A real disk may write pages before they are synced. PowerCut simulates this behavior if the
// random source torn is not nil: in each file whose creation is durable, each unsynced 4 KiB page
// survives with probability 1/2. A file is extended to the end of its last surviving page. If torn
// is nil, no unsynced page survives.
func (v *FS) PowerCut(torn *rand.Rand) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.session == nil {
		return os.ErrClosed
	}
	err := errors.Join(v.session.cutPower(torn), v.session.stop(true))
	v.session = nil
	if err != nil {
		return fmt.Errorf("lossfs: power cut: %w", err)
	}
	v.session, err = startSession(v)
	return err
}
