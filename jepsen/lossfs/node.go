//go:build !windows

package lossfs

import (
	"os"
	"path/filepath"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// A node is a file or a directory.
type node interface {
	fs.InodeEmbedder
	move(from, to location)
	// dropName is called before one of the node's names is removed from the backing directory.
	dropName(at location) error
}

// base holds the fields common to files and directories. They are guarded by session.mu.
type base struct {
	fs.Inode
	session  *session
	location location
	mode     uint32 // permission bits only
	modTime  time.Time
}

// A location identifies an entry in the backing directory tree. The zero value means that the entry
// does not exist there. For the root, dir is nil and name is the full path.
type location struct {
	dir  *dir
	name string
}

// path returns the path in the backing directory, or "" if the entry does not exist there.
func (p location) path() string {
	if p.dir == nil {
		return p.name
	}
	parent := p.dir.location.path()
	if parent == "" {
		return ""
	}
	return filepath.Join(parent, p.name)
}

// path returns one of the node's paths as processes see it, relative to the mountpoint.
func (b *base) path() string { return b.Path(b.Root()) }

func (b *base) durable() bool { return b.location.name != "" }

func (b *base) move(_, to location) { b.location = to }

func (b *base) dropName(location) error {
	b.location = location{}
	return nil
}

// set applies the attributes that can be set on any node: the mode and the modification time.
func (b *base) set(in *fuse.SetAttrIn) error {
	if mode, ok := in.GetMode(); ok {
		b.mode = mode & 0o7777
	}
	if t, ok := in.GetMTime(); ok {
		b.modTime = t
	}
	if !b.durable() {
		return nil
	}
	return os.Chmod(b.location.path(), os.FileMode(b.mode&0o777))
}

func (b *base) attr(out *fuse.Attr, size int64) {
	out.Mode, out.Size, out.Blocks, out.Blksize, out.Nlink = b.mode, uint64(size), uint64(size+511)/512, pageSize, 1
	out.Uid, out.Gid = uint32(os.Geteuid()), uint32(os.Getegid())
	out.SetTimes(&b.modTime, &b.modTime, &b.modTime)
}
