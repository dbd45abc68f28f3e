//go:build linux || darwin

package node

import "syscall"

// inodes returns the free and total inodes of the data directory's file system. The total is 0 if
// the file system has no fixed number, or does not report it.
func (n *Node) inodes() (free, total uint64) {
	var s syscall.Statfs_t
	if syscall.Statfs(n.config.DataDir, &s) != nil {
		return 0, 0
	}
	return s.Ffree, s.Files
}
