//go:build !windows

package lossfs

import (
	"context"
	"os"
	"slices"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// Link adds a name to a file. Once the link is durable, it also exists as a hard link in the
// backing directory.
func (d *dir) Link(_ context.Context, to fs.InodeEmbedder, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	f, ok := to.(*file)
	if !ok {
		return nil, syscall.EPERM
	}
	errno := d.session.record(change{grows: d.childPath(name), dirs: []*dir{d}, moved: f, link: true, apply: func() error {
		f.links = append(f.links, location{d, name})
		return os.Link(f.location.path(), location{d, name}.path())
	}})
	if errno != 0 {
		return nil, errno
	}
	return f.EmbeddedInode(), d.session.do(func() error {
		f.stat(&out.Attr)
		return nil
	})
}

func (f *file) move(from, to location) {
	if i := slices.Index(f.links, from); i >= 0 {
		f.links[i] = to
	} else {
		f.location = to
	}
}

func (f *file) dropName(at location) error {
	if len(f.links) == 0 {
		if err := f.detach(); err != nil {
			return err
		}
		return f.base.dropName(at)
	}
	last := len(f.links) - 1
	f.move(at, f.links[last])
	f.links = f.links[:last]
	return nil
}
