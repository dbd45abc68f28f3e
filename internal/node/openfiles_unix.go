//go:build unix

package node

import "syscall"

// openFiles returns how many files and connections this process may have open, as far as the system says.
func openFiles() uint64 {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return unlimited
	}
	return uint64(limit.Cur) // FreeBSD has it signed
}
