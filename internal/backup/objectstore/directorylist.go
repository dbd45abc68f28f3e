package objectstore

import (
	"context"
	"errors"
	"io/fs"
	"iter"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

func isTemporary(name string) bool {
	return strings.HasSuffix(name, ".tmp") && durable.Target(name) != ""
}

func (d *directory) List(ctx context.Context, prefix, after string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		_, err := d.walk(ctx, parentOf(prefix), prefix, after, func(o Object) bool {
			return isTemporary(o.Name) || yield(o, nil)
		})
		if err != nil {
			yield(Object{}, d.failure("list", prefix, err))
		}
	}
}

func (d *directory) Directories(ctx context.Context, prefix string) ([]string, error) {
	entries, err := d.entries(ctx, prefix)
	if err != nil {
		return nil, d.failure("list", prefix, err)
	}
	var names []string
	for _, dir := range entries {
		if !strings.HasSuffix(dir, "/") {
			continue
		}
		empty, err := d.walk(ctx, dir, dir, "", func(o Object) bool { return isTemporary(o.Name) })
		if err != nil && !errors.Is(err, fs.ErrPermission) { // it may belong to another program
			return nil, d.failure("list", dir, err)
		}
		if !empty {
			names = append(names, dir[len(prefix):len(dir)-1])
		}
	}
	slices.Sort(names)
	return names, nil
}

func (d *directory) RemoveIncomplete(ctx context.Context, prefix string, before time.Time) error {
	var failed error
	_, err := d.walk(ctx, parentOf(prefix), prefix, "", func(o Object) bool {
		if isTemporary(o.Name) && o.Modified.Before(before) {
			failed = d.mount.run(ctx, func() error { return d.remove([]string{o.Name}) })
		}
		return failed == nil
	})
	return d.failure("remove temporary files from", prefix, errors.Join(err, failed))
}

// parentOf returns prefix up to and including its last slash.
func parentOf(prefix string) string { return prefix[:strings.LastIndex(prefix, "/")+1] }

// walk visits the files below dir that List would select, including temporary files. It reads only
// the directories that can hold one, and reports whether visit always returned true.
func (d *directory) walk(ctx context.Context, dir, prefix, after string, visit func(Object) bool) (bool, error) {
	names, err := d.entries(ctx, dir)
	if err != nil {
		return false, err
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		holdsAfter := strings.HasSuffix(name, "/") && strings.HasPrefix(after, name)
		return !strings.HasPrefix(name, prefix) || (name <= after && !holdsAfter)
	})
	for batch := range slices.Chunk(names, filesPerCall) {
		objects, err := d.describe(ctx, batch)
		if err != nil {
			return false, err
		}
		for _, o := range objects {
			if strings.HasSuffix(o.Name, "/") {
				if more, err := d.walk(ctx, o.Name, prefix, after, visit); !more {
					return false, err
				}
			} else if !visit(o) {
				return false, nil
			}
		}
	}
	return true, nil
}

// entries returns the full names of the entries of dir. The name of a subdirectory ends in a slash,
// so that it sorts where its objects do.
func (d *directory) entries(ctx context.Context, dir string) ([]string, error) {
	var names []string
	err := d.mount.run(ctx, func() error {
		if err := d.checkGuard(); err != nil {
			return err
		}
		entries, err := os.ReadDir(d.path(dir))
		for _, e := range entries {
			switch name := dir + e.Name(); {
			case name == "lost+found": // only root may read it
			case e.IsDir() || (e.Type()&fs.ModeSymlink != 0 && isDir(d.path(name))):
				names = append(names, name+"/")
			default:
				names = append(names, name)
			}
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	return names, nil
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// describe adds sizes and times to names. It leaves out files that were removed in the meantime.
func (d *directory) describe(ctx context.Context, names []string) ([]Object, error) {
	var objects []Object
	err := d.mount.run(ctx, func() error {
		for _, name := range names {
			if info, err := os.Stat(d.path(name)); err == nil {
				objects = append(objects, Object{name, info.Size(), info.ModTime()})
			} else if !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return objects, nil
}
