package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// SyncDir waits until all file creations, renames and removals in a directory are on disk. It does
// nothing on Windows, which cannot sync a directory that was opened for reading.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// SyncTree syncs a directory and all its subdirectories. If a process exits after a rename but
// before syncing the directory, the next process can read the file, but a power cut would still
// undo the rename. Subdirectories that belong to other users, such as lost+found, are skipped.
func SyncTree(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		err := SyncTree(filepath.Join(dir, e.Name()))
		if err != nil && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return SyncDir(dir)
}

// MkdirAll creates a directory and its missing parents, and waits until they are on disk. Only the
// owner can access the new directories.
func MkdirAll(dir string) error {
	parent := filepath.Dir(filepath.Clean(dir))
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return os.MkdirAll(dir, 0o700) // nothing to create; fails unless dir is a directory
	}
	if err := MkdirAll(parent); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := SyncDir(parent); err != nil {
		// Remove the directory, or a retry would assume that it is already durable.
		return errors.Join(err, os.Remove(dir))
	}
	return nil
}
