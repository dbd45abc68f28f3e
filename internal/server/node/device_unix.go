//go:build linux || darwin

package node

import (
	"io/fs"
	"syscall"
)

func deviceNumber(info fs.FileInfo) (device uint64, ok bool) {
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, false
	}
	return uint64(s.Dev), true // the type depends on the platform
}
