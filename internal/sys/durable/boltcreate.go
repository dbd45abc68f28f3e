package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"
)

// maxSymlinks is the number of symbolic links that Linux follows in one path.
const maxSymlinks = 40

// PrepareBolt keeps a full disk from leaving half of a new BoltDB file, which could never be opened.
// Call it before opening the file, and call [SyncParent] afterwards. It changes no existing file.
//
// It creates the database under a temporary name, and links that to the path. A rename could
// replace the file of a concurrent creator. If the path is an empty file, or the file system has no
// hard links, BoltDB initializes the file in place, using the space that the temporary file frees.
func PrepareBolt(path string) error {
	if info, err := os.Stat(path); err == nil && info.Size() > 0 {
		return nil
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	path = followSymlinks(path)
	temporary, created := temporaryName(path), false
	create := func(name string, flag int, mode os.FileMode) (*os.File, error) {
		f, err := os.OpenFile(name, flag|os.O_EXCL, mode)
		created = err == nil
		return f, err
	}
	db, err := bbolt.Open(temporary, 0o600, &bbolt.Options{OpenFile: create})
	if !created {
		return nil // The path itself may be writable. Otherwise, opening it reports the error.
	}
	defer func() { _ = os.Remove(temporary) }() // nothing reads a leftover
	if err != nil {
		return err
	}
	if err := db.Close(); err != nil {
		return err
	}
	_ = os.Link(temporary, path) // If this fails, the path exists or is initialized in place.
	return nil
}

// SyncParent syncs the directory of a file, or that of its target if it is a symbolic link.
func SyncParent(path string) error {
	dir, _ := filepath.Split(followSymlinks(path))
	return SyncDir(dir + ".")
}

// followSymlinks returns the path of the file that opening path would use, even if that file does
// not exist yet. It does not clean the path, because ".." can follow a linked directory.
func followSymlinks(path string) string {
	for range maxSymlinks {
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		if dir, _ := filepath.Split(path); !filepath.IsAbs(target) {
			target = dir + target
		}
		path = target
	}
	return path
}
