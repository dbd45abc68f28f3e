//go:build unix

package writable

import "golang.org/x/sys/unix"

// mayCreateIn asks the kernel, which also knows about ACLs and read-only mounts.
func mayCreateIn(dir string) error {
	return unix.Faccessat(unix.AT_FDCWD, dir, unix.W_OK|unix.X_OK, unix.AT_EACCESS)
}
