//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/jepsen/cluster"
)

// Glob patterns that match the files in an archive.
const (
	Tables    = "*.sst"
	Manifests = "MANIFEST-*"
)

var wholeArchive = []string{cluster.ArchiveDir, cluster.ArchiveSerial}

func intactDir(n *cluster.Node) string { return filepath.Join(n.Dir(), "intact-archive") }
func olderDir(n *cluster.Node) string  { return filepath.Join(n.Dir(), "older-archive") }

func archiveFiles(n *cluster.Node, pattern string) ([]string, error) {
	return filepath.Glob(filepath.Join(n.DataDir(), cluster.ArchiveDir, pattern))
}

func saveArchive(dir func(*cluster.Node) string) nodeAction {
	return func(_ context.Context, _ *Env, n *cluster.Node) error {
		return copyArchive(n.DataDir(), dir(n), wholeArchive)
	}
}

// restoreArchive restores the whole archive from the intact copy. Use it only if the node has not
// run since the copy was saved.
func restoreArchive(_ context.Context, _ *Env, n *cluster.Node) error {
	return copyArchive(intactDir(n), n.DataDir(), wholeArchive)
}

// restoreFiles restores the files that match pattern and still exist in the archive. This is safe
// even if the node has run since the copy was saved, because Pebble never changes a table and
// begins a new manifest at each start.
func restoreFiles(pattern string) nodeAction {
	return func(_ context.Context, _ *Env, n *cluster.Node) error {
		names, err := archiveFiles(n, pattern)
		for _, name := range names {
			intact, readErr := os.ReadFile(filepath.Join(intactDir(n), cluster.ArchiveDir, filepath.Base(name)))
			if !errors.Is(readErr, fs.ErrNotExist) {
				err = errors.Join(err, readErr, write(name, intact))
			}
		}
		return err
	}
}

// editFiles changes all files that match pattern, because any single file may be obsolete.
func editFiles(pattern string, change func(*Env, []byte) []byte) nodeAction {
	return func(_ context.Context, e *Env, n *cluster.Node) error {
		names, err := archiveFiles(n, pattern)
		if len(names) == 0 {
			return errors.Join(err, fmt.Errorf("the archive of %s has no file %s", n.ID(), pattern))
		}
		for _, name := range names {
			contents, readErr := os.ReadFile(name)
			// A file can be empty if the node has just created it.
			if err = errors.Join(err, readErr); len(contents) > 0 {
				err = errors.Join(err, write(name, change(e, contents)))
			}
		}
		return err
	}
}

// copyArchive copies the given parts of the archive from one directory to another, replacing the
// existing ones.
func copyArchive(from, to string, parts []string) error {
	for _, part := range parts {
		if err := os.RemoveAll(filepath.Join(to, part)); err != nil {
			return err
		}
		if err := copyTree(os.DirFS(from), part, to); err != nil {
			return err
		}
	}
	return nil
}

// copyTree is like os.CopyFS, but root may be a single file.
func copyTree(from fs.FS, root, to string) error {
	return fs.WalkDir(from, root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		} else if entry.IsDir() {
			return os.MkdirAll(filepath.Join(to, path), 0o700)
		}
		contents, err := fs.ReadFile(from, path)
		return errors.Join(err, os.WriteFile(filepath.Join(to, path), contents, 0o600))
	})
}
