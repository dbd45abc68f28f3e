//go:build linux || darwin

package raftguard

import "syscall"

// freeSpace returns the number of bytes available to this process on the file system that contains
// dir.
func freeSpace(dir string) (uint64, error) {
	var s syscall.Statfs_t
	err := syscall.Statfs(dir, &s)
	return uint64(s.Bavail) * uint64(s.Bsize), err
}
