//go:build !linux && !darwin

package node

func (*Node) inodes() (free, total uint64) { return 0, 0 }
