//go:build !unix

package shipping

import "io/fs"

func inode(fs.FileInfo) uint64 { return 0 }
