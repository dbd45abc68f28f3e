// Package writable checks whether this process could write to a path, without creating anything.
package writable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// Dir checks that files can be created in a directory, or that os.MkdirAll could create the
// directory.
func Dir(path string) error {
	path = filepath.Clean(path)
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) && filepath.Dir(path) != path {
		return Dir(filepath.Dir(path))
	}
	return existingDir(path)
}

// File checks that a file can be appended to, or created in an existing directory.
func File(path string) error {
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return existingDir(filepath.Dir(path))
	} else if err != nil {
		return err
	}
	return f.Close()
}

func existingDir(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return fmt.Errorf("%s is not a directory", path)
	}
	if err := mayCreateIn(path); err != nil {
		return fmt.Errorf("user %d cannot create files in %s: %w", os.Geteuid(), path, err)
	}
	return nil
}
