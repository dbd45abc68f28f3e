package durable

import (
	"errors"
	"os"
	"path/filepath"
)

// syncBytes is the number of bytes written between fsyncs. One large fsync at the end would delay
// the fsyncs of other files.
const syncBytes = 4 << 20

// File is a temporary file that atomically replaces its target on Commit. The target is unchanged
// until then.
type File struct {
	file     *os.File
	name     string
	unsynced int
}

// Create starts writing a file that only its owner can read. The caller must call Commit or
// Discard. If several writers use the same name concurrently, the last to commit wins.
func Create(name string) (*File, error) {
	removeAbandoned(name)
	return CreateWithoutCleanup(name)
}

// CreateWithoutCleanup is like Create, but does not search the directory for the temporary files of
// crashed writers. The caller must remove those.
func CreateWithoutCleanup(name string) (*File, error) {
	f, err := os.OpenFile(temporaryName(name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	return &File{file: f, name: name}, nil
}

// Write implements io.Writer.
func (f *File) Write(b []byte) (int, error) {
	n, err := f.file.Write(b)
	if f.unsynced += n; err != nil || f.unsynced < syncBytes {
		return n, err
	}
	f.unsynced = 0
	return n, f.file.Sync()
}

// Commit renames the file to its target and waits until the file is on disk. After an error, the
// target has its old content, unless only the directory sync failed. In that case it has the new
// content.
func (f *File) Commit() error {
	if err := f.file.Sync(); err != nil {
		return errors.Join(err, f.Discard())
	}
	if err := f.file.Close(); err != nil { // Windows cannot rename an open file
		return errors.Join(err, os.Remove(f.file.Name()))
	}
	if err := os.Rename(f.file.Name(), f.name); err != nil {
		return errors.Join(err, os.Remove(f.file.Name()))
	}
	return SyncDir(filepath.Dir(f.name))
}

// Discard closes and removes the temporary file.
func (f *File) Discard() error { return errors.Join(f.file.Close(), os.Remove(f.file.Name())) }
