// Package durable replaces files so that a crash leaves the old or the new content, never a part.
package durable

import (
	"errors"
	"os"
)

// WriteFile replaces the file name, readable by its owner alone, and returns when that is on disk.
func WriteFile(name string, content []byte) error {
	f, err := Create(name)
	if err != nil {
		return err
	}
	if _, err := f.Write(content); err != nil {
		return errors.Join(err, f.Discard())
	}
	return f.Commit()
}

// SyncDir returns when what was created, renamed and removed in a folder is on disk.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
