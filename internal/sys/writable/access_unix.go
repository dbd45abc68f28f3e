//go:build unix

package writable

import "golang.org/x/sys/unix"

// mayCreateIn checks with faccessat(2) that this process can create files in dir. That check also
// covers ACLs and read-only mounts.
func mayCreateIn(dir string) error {
	return unix.Faccessat(unix.AT_FDCWD, dir, unix.W_OK|unix.X_OK, unix.AT_EACCESS)
}
