//go:build !windows

package lossfs

import (
	"context"
	"os"
	"path"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// renameNoReplace is the RENAME_NOREPLACE flag of renameat2.
const renameNoReplace = 1

// dir is a directory. go-fuse tracks its entries as child inodes.
type dir struct{ base }

var _ interface {
	fs.NodeCreater
	fs.NodeLinker
	fs.NodeMkdirer
	fs.NodeMknoder
	fs.NodeUnlinker
	fs.NodeRmdirer
	fs.NodeRenamer
	fs.NodeFsyncer
	fs.NodeGetattrer
	fs.NodeSetattrer
	fs.NodeStatfser
} = (*dir)(nil)

// load recursively adds the entries of the backing directory. The files argument holds the files
// loaded so far, keyed by their inode number in the backing directory.
func (d *dir) load(ctx context.Context, files map[uint64]*file) error {
	entries, err := os.ReadDir(d.location.path())
	if err != nil {
		return err
	}
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			return err
		}
		switch {
		case e.IsDir():
			child := &dir{base: d.loaded(info)}
			d.AddChild(e.Name(), d.NewPersistentInode(ctx, child, fs.StableAttr{Mode: syscall.S_IFDIR}), false)
			if err := child.load(ctx, files); err != nil {
				return err
			}
		case e.Type().IsRegular():
			d.AddChild(e.Name(), d.loadFile(ctx, info, files), false)
		}
	}
	return nil
}

func (d *dir) loadFile(ctx context.Context, info os.FileInfo, files map[uint64]*file) *fs.Inode {
	number := info.Sys().(*syscall.Stat_t).Ino
	if f := files[number]; f != nil {
		f.nlink, f.links = f.nlink+1, append(f.links, location{d, info.Name()})
		return f.EmbeddedInode()
	}
	files[number] = &file{base: d.loaded(info), nlink: 1, size: info.Size(), backingSize: info.Size()}
	return d.NewPersistentInode(ctx, files[number], fs.StableAttr{Mode: syscall.S_IFREG})
}

func (d *dir) childPath(name string) string { return path.Join(d.path(), name) }

func (d *dir) loaded(info os.FileInfo) base {
	return base{session: d.session, location: location{d, info.Name()}, mode: uint32(info.Mode().Perm()), modTime: info.ModTime()}
}

func (d *dir) newBase(mode uint32) base {
	return base{session: d.session, mode: mode & 0o7777, modTime: time.Now()}
}

// Create creates and opens a file.
func (d *dir) Create(ctx context.Context, name string, _, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	f := &file{base: d.newBase(mode), nlink: 1}
	errno := d.session.record(change{grows: d.childPath(name), dirs: []*dir{d}, created: f, apply: func() error {
		f.location = location{d, name}
		return os.WriteFile(f.location.path(), nil, os.FileMode(f.mode&0o777))
	}})
	if errno != 0 {
		return nil, nil, 0, errno
	}
	f.attr(&out.Attr, 0)
	return d.NewPersistentInode(ctx, f, fs.StableAttr{Mode: syscall.S_IFREG}), nil, fuse.FOPEN_KEEP_CACHE, 0
}

// Mkdir creates a directory.
func (d *dir) Mkdir(ctx context.Context, name string, mode uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	child := &dir{base: d.newBase(mode)}
	errno := d.session.record(change{grows: d.childPath(name), dirs: []*dir{d, child}, apply: func() error {
		child.location = location{d, name}
		return os.Mkdir(child.location.path(), os.FileMode(child.mode&0o777))
	}})
	if errno != 0 {
		return nil, errno
	}
	child.attr(&out.Attr, 0)
	return d.NewPersistentInode(ctx, child, fs.StableAttr{Mode: syscall.S_IFDIR}), 0
}

// socket is a Unix domain socket file. It is never durable.
type socket struct{ base }

// Mknod creates a socket. Other special files are not supported.
func (d *dir) Mknod(ctx context.Context, name string, mode, _ uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	if mode&syscall.S_IFMT != syscall.S_IFSOCK {
		return nil, syscall.EPERM
	}
	s := &socket{d.newBase(mode)}
	s.attr(&out.Attr, 0)
	return d.NewPersistentInode(ctx, s, fs.StableAttr{Mode: syscall.S_IFSOCK}), 0
}

// Unlink removes a file.
func (d *dir) Unlink(_ context.Context, name string) syscall.Errno {
	child := d.GetChild(name)
	if child != nil {
		if _, ok := child.Operations().(*socket); ok {
			child.ForgetPersistent()
			return 0
		}
	}
	return d.remove(child, name)
}

// Rmdir removes an empty directory.
func (d *dir) Rmdir(_ context.Context, name string) syscall.Errno {
	child := d.GetChild(name)
	if child != nil && len(child.Children()) > 0 {
		return syscall.ENOTEMPTY
	}
	return d.remove(child, name)
}

// remove records the removal of a child. If it succeeds, go-fuse removes the child from its inode
// tree.
func (d *dir) remove(child *fs.Inode, name string) syscall.Errno {
	if child == nil {
		return syscall.ENOENT
	}
	c := change{dirs: []*dir{d}}
	c.remove(child)
	c.apply = func() error {
		if err := child.Operations().(node).dropName(location{d, name}); err != nil {
			return err
		}
		return os.Remove(location{d, name}.path())
	}
	errno := d.session.record(c)
	if errno == 0 {
		d.session.forget(child)
	}
	return errno
}

// Rename moves a child, replacing any existing entry with the new name. RENAME_EXCHANGE is not
// supported.
func (d *dir) Rename(_ context.Context, name string, parent fs.InodeEmbedder, newName string, flags uint32) syscall.Errno {
	child, to := d.GetChild(name), parent.(*dir)
	old := to.GetChild(newName)
	switch {
	case flags&^renameNoReplace != 0:
		return syscall.EINVAL
	case child == nil:
		return syscall.ENOENT
	case old != nil && flags&renameNoReplace != 0:
		return syscall.EEXIST
	case old != nil && len(old.Children()) > 0:
		return syscall.ENOTEMPTY
	}
	errno := d.session.record(renameChange(child, location{d, name}, old, location{to, newName}))
	if errno == 0 && old != nil {
		d.session.forget(old)
	}
	return errno
}

// renameChange returns the change that moves child from one location to another. The old argument
// is the entry that gets replaced, or nil.
func renameChange(child *fs.Inode, from location, old *fs.Inode, to location) change {
	c := change{dirs: []*dir{from.dir, to.dir}}
	c.moved, _ = child.Operations().(*file)
	if old != nil {
		c.remove(old)
	}
	c.apply = func() error {
		if old != nil {
			if err := old.Operations().(node).dropName(to); err != nil {
				return err
			}
		}
		if err := os.Rename(from.path(), to.path()); err != nil {
			return err
		}
		child.Operations().(node).move(from, to)
		return nil
	}
	return c
}

// Fsync makes the pending changes to the directory durable.
func (d *dir) Fsync(_ context.Context, _ fs.FileHandle, _ uint32) syscall.Errno {
	return d.session.sync(d.path(), func() error { return commit(d.session.journal.take(d, nil)) }, func() {})
}

// Getattr returns the attributes of the directory.
func (d *dir) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	return d.session.do(func() error {
		d.attr(&out.Attr, 0)
		return nil
	})
}

// Setattr sets the mode and the modification time.
func (d *dir) Setattr(_ context.Context, _ fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	return d.session.do(func() error {
		if err := d.set(in); err != nil {
			return err
		}
		d.attr(&out.Attr, 0)
		return nil
	})
}

// Statfs returns the statistics, such as free space, of the file system that holds the backing
// directory.
func (d *dir) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	var st syscall.Statfs_t
	if err := syscall.Statfs(d.session.root.location.path(), &st); err != nil {
		return fs.ToErrno(err)
	}
	out.FromStatfsT(&st)
	return 0
}
