package archive

import (
	"os"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/internal/sys/inventory"
)

// trackedFS keeps the archive's files in an inventory. The tables that the inventory holds open
// stay readable after they are lost, so that the node can still be backed up.
type trackedFS struct {
	vfs.FS
	parent  string
	files   *inventory.Files
	maxHeld int
}

func (d *disk) trackFile(path string) {
	if d.tracked != nil {
		d.tracked.add(path)
	}
}

// trackDir adds the existing files of a generation to Options.Files.
func (d *disk) trackDir(dir string) {
	names, _ := d.List(dir) // opening the database reports the error
	for _, name := range names {
		d.trackFile(d.PathJoin(dir, name))
	}
}

func (t *trackedFS) add(path string) {
	name, dir := t.PathBase(path), t.PathDir(path)
	_, inGeneration := parseGenerationDir(t.PathBase(dir))
	table := isTable(name)
	switch {
	case dir == t.parent && (name == serialFile || name == catalogFile):
		t.files.Expect(path)
	case !inGeneration || t.PathDir(dir) != t.parent:
	case strings.HasPrefix(name, "MANIFEST-"), table && t.files.Len() < t.maxHeld:
		t.files.Hold(path)
	case strings.HasPrefix(name, "marker."), name == sealFile, table:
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
	if _, err := t.Stat(t.parent); err != nil {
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

func (t *trackedFS) RemoveAll(path string) error {
	t.files.DropTree(path)
	return t.FS.RemoveAll(path)
}

func (t *trackedFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	return t.FS.Open(t.files.Locate(name), options...)
}

func (t *trackedFS) Unwrap() vfs.FS { return t.FS }
