// Package durable replaces files atomically, so that a crash leaves either the old or the new
// content. It also syncs data that an earlier process wrote but failed to sync.
package durable

import "errors"

// WriteFile atomically replaces the named file and returns once it is on disk. Only the owner can
// read the file.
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
