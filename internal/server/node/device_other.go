//go:build !linux && !darwin

package node

import "io/fs"

func deviceNumber(fs.FileInfo) (device uint64, ok bool) { return 0, false }
