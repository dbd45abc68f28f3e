//go:build !windows

// Package lossfs is a file system that forgets what wasn't synced and fails when it is told to: it stands under the
// data folder of a process under test, in the place of a disk that loses power, stalls or fills up.
//
// The folder behind it, the backing, holds what is durable. Everything else lives in the memory of this process until
// it is synced:
//
//   - What was written to a file, or cut off, since the last fsync or fdatasync of that file.
//   - What was created, renamed and removed in a folder since the last fsync of that folder. Changes of one folder
//     become durable in their order, and a rename from one folder to another is never half durable.
//
// As on ext4, an fsync of a new file makes its own creation durable too, with the changes of its folder before that
// creation, but not a rename after it. A file whose creation or rename is durable and whose contents aren't is empty
// after a power cut.
//
// As on Linux since 4.13, the pages that a failed fsync was to write count as written: they can be read, a later fsync
// succeeds, and a power cut loses them all the same unless they are written anew (Rebello et al., Can Applications
// Recover from fsync Failures?, USENIX ATC 2020).
//
// A process that has mapped a file into memory may see the data of a write that fails for a moment, until shortly
// after the write has returned.
//
// The backing itself isn't synced: a power cut of the whole machine is not simulated but real.
//
// Modes and times are durable at once, links and special files but sockets don't exist, owners are those of this process. A
// process that serves a file system must not wait for itself in a page fault, so what maps files on it into memory
// (bbolt does) has to be another process.
package lossfs

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
)

// ErrNoFUSE says that this system has no FUSE or doesn't let this process use it.
var ErrNoFUSE = errors.New("lossfs: FUSE can't be used here")

// ErrBusy says that processes still used the file system when it was unmounted. It is gone all the same; what they
// had open fails.
var ErrBusy = errors.New("lossfs: files were still open")

// FS is a mounted file system. Its methods may be called at any time by any goroutine.
type FS struct {
	backing, mountpoint string
	faults              *faults

	mu      sync.Mutex // guards session, and lets one power cut or unmount happen at a time
	session *session   // nil when it isn't mounted
}

// Mount shows what the folder backing holds at the folder mountpoint. Both must exist, and neither may lie in the
// other. The error is an ErrNoFUSE when the system can't do that. The caller must Unmount: when this process dies before,
// the mountpoint fails with ENOTCONN until somebody else unmounts it (umount -l).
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

// Unmount makes everything durable, as an orderly shutdown does, and takes the file system away, even from processes
// that use it; the error is an ErrBusy then. Another Unmount does nothing.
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

// PowerCut forgets everything that isn't durable and mounts the file system anew, so that it shows what a machine
// would find after a power cut. Everything that was open before fails from now on, with EIO or ENOTCONN: the
// processes of that machine should have been killed before. Faults that are switched on remain.
//
// A disk may write what it likes before it is told to sync: of the 4 KiB pages that were written and not synced, to files whose
// creation is durable, each has become durable with a probability of one half by torn, and none if that is nil. A file ends where
// its last such page does.
func (v *FS) PowerCut(torn *rand.Rand) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.session == nil {
		return os.ErrClosed
	}
	err := errors.Join(v.session.die(torn), v.session.stop(true))
	v.session = nil
	if err != nil {
		return fmt.Errorf("lossfs: power cut: %w", err)
	}
	v.session, err = startSession(v)
	return err
}
