package archive

import (
	"os"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/internal/inventory"
)

// trackedFS keeps the database's files in an inventory. The tables that the inventory holds open
// stay readable after they are lost, so that the node can still be backed up.
type trackedFS struct {
	vfs.FS
	dir     string
	files   *inventory.Files
	maxHeld int
}

// trackFiles adds the existing files to Options.Files, and makes the store keep it up to date.
func (s *pebbleStore) trackFiles() {
	t := &trackedFS{s.fs, s.path(databaseDir), s.options.Files, s.options.MaxHeldFiles}
	s.fs = t
	if _, err := t.Stat(s.path(serialFile)); err != nil {
		return // Any files are left from an interrupted creation.
	}
	t.add(s.path(serialFile))
	names, _ := t.List(t.dir) // opening the database reports the error
	for _, name := range names {
		t.add(t.PathJoin(t.dir, name))
	}
}

func (t *trackedFS) add(path string) {
	name, parent := t.PathBase(path), t.PathDir(path)
	table := strings.HasSuffix(name, ".sst")
	switch {
	case name == serialFile && parent == t.PathDir(t.dir):
		t.files.Expect(path)
	case parent != t.dir:
	case strings.HasPrefix(name, "MANIFEST-"), table && t.files.Len() < t.maxHeld:
		t.files.Hold(path)
	case strings.HasPrefix(name, "marker."), table:
		t.files.Expect(path)
	}
}

func (t *trackedFS) created(path string, err error) error {
	if err == nil {
		t.add(path)
	}
	return err
}

func (t *trackedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	t.files.Drop(name) // Create replaces an existing file.
	f, err := t.FS.Create(name, category)
	return f, t.created(name, err)
}

// MkdirAll never recreates the parent directory after it was moved or unmounted. That would keep an
// operator from putting it back.
func (t *trackedFS) MkdirAll(dir string, mode os.FileMode) error {
	if _, err := t.Stat(t.PathDir(t.dir)); err != nil {
		return err
	}
	return t.FS.MkdirAll(dir, mode)
}

func (t *trackedFS) Link(from, to string) error { return t.created(to, t.FS.Link(from, to)) }

func (t *trackedFS) Rename(from, to string) error {
	t.files.Drop(from)
	return t.created(to, t.FS.Rename(from, to))
}

func (t *trackedFS) Remove(name string) error {
	t.files.Drop(name)
	return t.FS.Remove(name)
}

func (t *trackedFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	return t.FS.Open(t.files.Locate(name), options...)
}

func (t *trackedFS) Unwrap() vfs.FS { return t.FS }
