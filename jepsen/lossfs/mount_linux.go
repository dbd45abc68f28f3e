package lossfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// attach mounts a FUSE file system and returns the descriptor from which to read its requests. It
// does not use go-fuse's mount function, because child processes would inherit the descriptor and
// keep the file system alive after this process died.
func attach(mountpoint string) (fd int, err error) {
	fd, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("%w: open /dev/fuse: %w", ErrNoFUSE, err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=%d,group_id=%d,allow_other", fd, os.Geteuid(), os.Getegid())
	err = unix.Mount("lossfs", mountpoint, "fuse.lossfs", unix.MS_NOSUID|unix.MS_NODEV, options)
	if err == nil {
		return fd, nil
	}
	_ = unix.Close(fd) // safe to ignore: nothing was written
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.ENODEV) {
		return -1, fmt.Errorf("%w: mount: %w", ErrNoFUSE, err)
	}
	return -1, os.NewSyscallError("mount", err)
}

// detach unmounts the file system. It first aborts the FUSE connection (MNT_FORCE), so that blocked
// operations fail immediately, and a copy of the mount in another namespace cannot keep the server
// running. A busy file system is unmounted too, which returns ErrBusy unless force is true.
func detach(mountpoint string, force bool) error {
	if !force {
		err := unix.Unmount(mountpoint, unix.MNT_FORCE)
		if !errors.Is(err, unix.EBUSY) {
			return os.NewSyscallError("umount", err)
		}
	}
	if err := unix.Unmount(mountpoint, unix.MNT_FORCE|unix.MNT_DETACH); err != nil {
		return os.NewSyscallError("umount", err)
	}
	if !force {
		return ErrBusy
	}
	return nil
}

// pollName is the name of a hidden file that go-fuse provides for triggering a poll request.
const pollName = ".go-fuse-epoll-hack"

// disablePolling triggers one poll request. go-fuse does not support polling, so the kernel never
// sends another one. Without this call, os.OpenFile would trigger the first request while its
// goroutine occupies a Go processor (P). The process could then deadlock, because the FUSE server
// may need the same P to respond.
func disablePolling(mountpoint string) error {
	name := filepath.Join(mountpoint, pollName)
	fd, err := unix.Open(name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: name, Err: err}
	}
	_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	if errors.Is(err, unix.EINTR) {
		err = nil // the poll request was sent anyway
	}
	return errors.Join(err, unix.Close(fd))
}
