//go:build unix

package node

import "syscall"

// openFiles returns the open file limit of this process. If the limit cannot be read, it is treated
// as unlimited.
func openFiles() uint64 {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return unlimited
	}
	return uint64(limit.Cur) // the field is signed on FreeBSD
}
