// Package mountpoint notices that a backup directory's volume is no longer mounted. The path then
// leads to the file system below, usually the node's own disk, where a backup would be useless.
package mountpoint

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

// NotMountedError reports that a directory has lost the volume that it was on.
type NotMountedError struct{ Dir, MountPoint, Record string }

func (e *NotMountedError) Error() string {
	return fmt.Sprintf("%s was on a volume at %s, which is not mounted; mount it, or delete %s to use the directory without it",
		e.Dir, e.MountPoint, e.Record)
}

// Guard remembers the mount point of a directory. It is safe for concurrent use. It does not compare
// device numbers, because they change when a volume is mounted again or replaced.
type Guard struct {
	Dir    string // need not exist
	Record string // a file outside the volume

	accepted atomic.Pointer[string] // the recorded mount point
	failure  atomic.Pointer[NotMountedError]
}

type record struct {
	Dir        string `json:"directory"`
	MountPoint string `json:"mount_point"`
}

// Check returns a *NotMountedError if the directory is now on a file system above its recorded mount
// point. Otherwise it records the current one. It blocks if the volume hangs.
func (g *Guard) Check() error {
	current, err := locate(g.Dir)
	// If the directory is inaccessible, the caller's own access describes the problem.
	if accepted := g.accepted.Load(); err == nil && (accepted == nil || *accepted != current.MountPoint) {
		return g.accept(current)
	}
	g.failure.Store(nil)
	return nil
}

func (g *Guard) accept(current record) error {
	// A full or failing data disk must not stop the backup, so a failed read or write is only retried.
	old, known := g.read()
	if !known {
		return g.Err()
	}
	failure := g.compare(old, current)
	if g.failure.Store(failure); failure != nil {
		return failure
	}
	if text, _ := json.Marshal(current); old == current || durable.WriteFile(g.Record, text) == nil {
		g.accepted.Store(&current.MountPoint)
	}
	return nil
}

// Inspect is like Check, but records nothing.
func (g *Guard) Inspect() error {
	if current, err := locate(g.Dir); err == nil {
		old, _ := g.read()
		if failure := g.compare(old, current); failure != nil {
			return failure
		}
	}
	return nil
}

// read treats a record that is missing, corrupt or another user's as that of a new directory. After
// any other error, the record is not known and must not be replaced.
func (g *Guard) read() (old record, known bool) {
	text, err := os.ReadFile(g.Record)
	if json.Unmarshal(text, &old) != nil {
		old = record{}
	}
	return old, err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
}

func (g *Guard) compare(old, current record) *NotMountedError {
	if old.Dir == current.Dir && isBelow(old.MountPoint, current.MountPoint) {
		return &NotMountedError{current.Dir, old.MountPoint, g.Record}
	}
	return nil
}

// Err returns the result of the last Check, without blocking.
func (g *Guard) Err() error {
	if failure := g.failure.Load(); failure != nil {
		return failure
	}
	return nil
}

func isBelow(path, parent string) bool {
	relative, err := filepath.Rel(parent, path)
	return err == nil && relative != "." && filepath.IsLocal(relative)
}

// locate finds the root of the file system that holds dir, or would hold it once it is created.
func locate(dir string) (r record, err error) {
	if r.Dir, err = filepath.Abs(dir); err != nil {
		return r, err
	}
	for dir = r.Dir; ; dir = filepath.Dir(dir) {
		if r.MountPoint, err = filepath.EvalSymlinks(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
			break
		}
	}
	for err == nil && r.MountPoint != filepath.Dir(r.MountPoint) {
		var same bool
		if same, err = sameDevice(r.MountPoint, filepath.Dir(r.MountPoint)); !same {
			break
		}
		r.MountPoint = filepath.Dir(r.MountPoint)
	}
	return r, err
}
