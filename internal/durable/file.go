package durable

import (
	"errors"
	"os"
	"path/filepath"
)

// syncEvery is how many bytes of a file are written before they are synced. All at once, in the end, would keep the syncs of others waiting.
const syncEvery = 4 << 20

// File takes the place of the file of its name when it is complete; until then that stays as it was.
type File struct {
	file     *os.File
	name     string
	unsynced int
}

// Create begins a file, readable by its owner alone. One of Commit and Discard must follow.
// Of concurrent writers to one name, the last to commit wins.
func Create(name string) (*File, error) {
	removeAbandoned(name)
	f, err := os.OpenFile(temporaryName(name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	return &File{file: f, name: name}, nil
}

// Write implements io.Writer.
func (f *File) Write(b []byte) (int, error) {
	n, err := f.file.Write(b)
	if f.unsynced += n; err != nil || f.unsynced < syncEvery {
		return n, err
	}
	f.unsynced = 0
	return n, f.file.Sync()
}

// Commit returns when the file is in its place and on disk. After an error the name has its old
// content or, if only the directory sync failed, the new content.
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

// Discard removes what was written.
func (f *File) Discard() error { return errors.Join(f.file.Close(), os.Remove(f.file.Name())) }
