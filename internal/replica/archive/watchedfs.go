package archive

import (
	"fmt"
	"io"
	"os"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// removalsPerLimit is how many files RemoveAll must delete within each stall timeout.
const removalsPerLimit = 8

// StallError reports that a file operation has taken longer than Limit and is still blocked.
type StallError struct{ Limit time.Duration }

func (e *StallError) Error() string {
	return fmt.Sprintf("disk stall: a file operation has taken more than %v", e.Limit)
}

// watchedFS reports file operations that hang. Pebble's own health checks omit reads.
type watchedFS struct {
	vfs.FS
	limit   time.Duration
	stalled func(error)
}

func (w *watchedFS) watch() (stop func()) { return w.watchFor(w.limit) }

func (w *watchedFS) watchFor(limit time.Duration) (stop func()) {
	return nonblock.AfterStall(limit, func() { w.stalled(&StallError{limit}) })
}

func (w *watchedFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &watchedFile{f, w}, nil
}

func (w *watchedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	defer w.watch()()
	return w.wrap(w.FS.Create(name, category))
}

func (w *watchedFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	defer w.watch()()
	return w.wrap(w.FS.Open(name, options...))
}

func (w *watchedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, options ...vfs.OpenOption) (vfs.File, error) {
	defer w.watch()()
	return w.wrap(w.FS.OpenReadWrite(name, category, options...))
}

func (w *watchedFS) OpenDir(name string) (vfs.File, error) {
	defer w.watch()()
	return w.wrap(w.FS.OpenDir(name))
}

func (w *watchedFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	defer w.watch()()
	return w.wrap(w.FS.ReuseForWrite(from, to, category))
}

func (w *watchedFS) Link(from, to string) error {
	defer w.watch()()
	return w.FS.Link(from, to)
}

func (w *watchedFS) Rename(from, to string) error {
	defer w.watch()()
	return w.FS.Rename(from, to)
}

func (w *watchedFS) Remove(name string) error {
	defer w.watch()()
	return w.FS.Remove(name)
}

func (w *watchedFS) MkdirAll(dir string, mode os.FileMode) error {
	defer w.watch()()
	return w.FS.MkdirAll(dir, mode)
}

func (w *watchedFS) List(dir string) ([]string, error) {
	defer w.watch()()
	return w.FS.List(dir)
}

func (w *watchedFS) Stat(name string) (vfs.FileInfo, error) {
	defer w.watch()()
	return w.FS.Stat(name)
}

func (w *watchedFS) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	defer w.watch()()
	return w.FS.GetDiskUsage(path)
}

// RemoveAll gets more time for a large directory, because it is many operations in one.
func (w *watchedFS) RemoveAll(path string) error {
	names, _ := w.List(path) // the path may be a file, or missing
	defer w.watchFor(w.limit * time.Duration(1+len(names)/removalsPerLimit))()
	return w.FS.RemoveAll(path)
}

func (w *watchedFS) Lock(name string) (io.Closer, error) {
	defer w.watch()()
	lock, err := w.FS.Lock(name)
	if err != nil {
		return nil, err
	}
	return watchedLock{lock, w}, nil
}

func (w *watchedFS) Unwrap() vfs.FS { return w.FS }

type watchedLock struct {
	io.Closer
	fs *watchedFS
}

func (l watchedLock) Close() error {
	defer l.fs.watch()()
	return l.Closer.Close()
}

type watchedFile struct {
	vfs.File
	fs *watchedFS
}

func (f *watchedFile) Read(b []byte) (int, error) {
	defer f.fs.watch()()
	return f.File.Read(b)
}

func (f *watchedFile) ReadAt(b []byte, offset int64) (int, error) {
	defer f.fs.watch()()
	return f.File.ReadAt(b, offset)
}

func (f *watchedFile) Write(b []byte) (int, error) {
	defer f.fs.watch()()
	return f.File.Write(b)
}

func (f *watchedFile) WriteAt(b []byte, offset int64) (int, error) {
	defer f.fs.watch()()
	return f.File.WriteAt(b, offset)
}

func (f *watchedFile) Preallocate(offset, length int64) error {
	defer f.fs.watch()()
	return f.File.Preallocate(offset, length)
}

func (f *watchedFile) Prefetch(offset, length int64) error {
	defer f.fs.watch()()
	return f.File.Prefetch(offset, length)
}

func (f *watchedFile) Stat() (vfs.FileInfo, error) {
	defer f.fs.watch()()
	return f.File.Stat()
}

func (f *watchedFile) Sync() error {
	defer f.fs.watch()()
	return f.File.Sync()
}

func (f *watchedFile) SyncData() error {
	defer f.fs.watch()()
	return f.File.SyncData()
}

func (f *watchedFile) SyncTo(length int64) (fullSync bool, err error) {
	defer f.fs.watch()()
	return f.File.SyncTo(length)
}

func (f *watchedFile) Close() error {
	defer f.fs.watch()()
	return f.File.Close()
}
