//go:build !windows

package lossfs

import (
	"context"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// file is a regular file. Its contents consist of the backing file, overlaid with the pages that
// are not durable yet.
type file struct {
	base
	nlink       uint32          // the link count that processes see
	links       []location      // durable names in addition to the primary location
	size        int64           // the size that processes see
	backingSize int64           // number of leading bytes of the backing file that are still valid after truncations
	pages       map[int64]*page // pages that are not durable yet, by page number
}

var _ interface {
	fs.NodeOpener
	fs.NodeReader
	fs.NodeWriter
	fs.NodeFsyncer
	fs.NodeGetattrer
	fs.NodeSetattrer
} = (*file)(nil)

// Open opens the file. The kernel may keep its page cache, because all changes go through the
// kernel.
func (f *file) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_KEEP_CACHE, f.session.do(func() error { return nil })
}

// Read reads the file's current contents, including unsynced writes.
func (f *file) Read(_ context.Context, _ fs.FileHandle, dest []byte, off int64) (result fuse.ReadResult, errno syscall.Errno) {
	errno = f.session.do(func() error {
		if errno := f.session.readError(f); errno != 0 {
			return errno
		}
		n := max(0, min(int64(len(dest)), f.size-off))
		result = fuse.ReadResultData(dest[:n])
		return f.read(dest[:n], off)
	})
	return result, errno
}

// Write writes to in-memory pages. The data is not durable until Fsync.
func (f *file) Write(_ context.Context, _ fs.FileHandle, data []byte, off int64) (uint32, syscall.Errno) {
	errno := f.session.do(func() error {
		end := off + int64(len(data))
		if errno := f.session.faults.writeError(f.path()); errno != 0 {
			return errno
		}
		if err := f.write(data, off); err != nil {
			return err
		}
		f.size, f.modTime = max(f.size, end), time.Now()
		return nil
	})
	if errno != 0 {
		f.session.uncache(f, off, int64(len(data)))
		return 0, errno
	}
	return uint32(len(data)), 0
}

// Fsync makes the file's contents and its creation durable.
func (f *file) Fsync(_ context.Context, _ fs.FileHandle, _ uint32) syscall.Errno {
	s := f.session
	return s.sync(f.path(), func() error {
		if !f.durable() && f.nlink > 0 {
			if err := commit(s.journal.take(nil, f)); err != nil {
				return err
			}
		}
		return f.flush()
	}, f.markPagesFailed)
}

// Getattr returns the attributes of the file.
func (f *file) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	return f.session.do(func() error {
		f.stat(&out.Attr)
		return nil
	})
}

// Setattr sets the size, the mode and the modification time.
func (f *file) Setattr(_ context.Context, _ fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	return f.session.do(func() error {
		if size, ok := in.GetSize(); ok {
			if err := f.resize(int64(size)); err != nil {
				return err
			}
		}
		if err := f.set(in); err != nil {
			return err
		}
		f.stat(&out.Attr)
		return nil
	})
}

func (f *file) stat(out *fuse.Attr) {
	f.attr(out, f.size)
	out.Nlink = f.nlink
}

func (f *file) resize(size int64) error {
	if errno := f.session.faults.writeError(f.path()); errno != 0 && size > f.size {
		return errno
	}
	f.modTime = time.Now()
	f.truncate(size)
	return nil
}
