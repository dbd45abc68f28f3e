// Package inventory tracks the files that a running node needs for its next start. Writes to an
// open file succeed even after it is deleted, so only a check by name can detect the loss.
//
// A store adds a file after creating it, and drops it before deleting it. The node's own deletions
// therefore never look like a loss, however slow a check is.
package inventory

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

// LostError reports that a file is no longer at its path.
type LostError struct {
	Path string
	// Replaced reports that another file, or other content, is there instead.
	Replaced bool
}

func (e *LostError) Error() string {
	if e.Replaced {
		return e.Path + " was replaced"
	}
	return e.Path + " is missing"
}

// Files is a set of files. The zero value is empty, and it is safe for concurrent use.
type Files struct {
	mu      sync.Mutex
	entries map[string]*entry
}

type entry struct {
	// held is nil if any file at the path will do. A remembered inode number would not be enough:
	// only while a file is open can its number be neither reused nor, on FUSE, reassigned.
	held *os.File
	// newest is the last mark that was written, and checked is the one that the next check reads.
	newest, checked atomic.Pointer[mark]
}

// Expect adds a path at which some file must exist.
func (f *Files) Expect(path string) { f.set(path, &entry{}) }

// Hold adds a path at which the present file must remain, and keeps that file open. It acts like
// Expect if the file cannot be opened, or if the file system has no stable inode numbers.
func (f *Files) Hold(path string) {
	file, _ := os.Open(path)
	e := &entry{held: file}
	if e.check(path) != nil {
		e.close()
		e = &entry{}
	}
	f.set(path, e)
}

// Drop removes a path from the set.
func (f *Files) Drop(path string) { f.set(path, nil) }

// DropTree removes a path and everything below it.
func (f *Files) DropTree(root string) {
	for _, path := range f.paths() {
		if path == root || strings.HasPrefix(path, root+string(os.PathSeparator)) {
			f.Drop(path)
		}
	}
}

// Clear removes all paths.
func (f *Files) Clear() {
	for _, path := range f.paths() {
		f.Drop(path)
	}
}

// Len returns the number of paths.
func (f *Files) Len() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.entries)
}

// Check returns a *LostError for the first file that is lost. Other errors from the file system
// prove nothing, and are ignored. A check that hangs blocks no other method.
func (f *Files) Check() error {
	paths := f.paths()
	slices.Sort(paths)
	for _, path := range paths {
		if e := f.get(path); e != nil {
			if err := cmp.Or(e.check(path), e.checkMark(path)); err != nil && f.get(path) == e {
				return err
			}
		}
	}
	return nil
}

// Locate returns a name under which a file can be opened until it is dropped. That is its path,
// unless the file is held and lost.
func (f *Files) Locate(path string) string {
	if e := f.get(path); e != nil && e.held != nil && e.check(path) != nil {
		return fmt.Sprint("/dev/fd/", e.held.Fd())
	}
	return path
}

func (f *Files) paths() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Keys(f.entries))
}

func (f *Files) get(path string) *entry {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.entries[path]
}

func (f *Files) set(path string, e *entry) {
	f.mu.Lock()
	defer f.entries[path].close() // after the lock is released
	defer f.mu.Unlock()
	switch {
	case e == nil:
		delete(f.entries, path)
	case f.entries == nil:
		f.entries = map[string]*entry{path: e}
	default:
		f.entries[path] = e
	}
}

func (e *entry) check(path string) error {
	found, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return &LostError{Path: path}
	}
	if err == nil && e.held != nil {
		if own, err := e.held.Stat(); err == nil && !os.SameFile(own, found) {
			return &LostError{Path: path, Replaced: true}
		}
	}
	return nil
}

func (e *entry) close() {
	if e != nil && e.held != nil {
		_ = e.held.Close() // nothing was written through it
	}
}
