package objectstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

// filesPerCall is the number of files that one call to the mount examines or removes.
const filesPerCall = 256

// directory stores each object as a file. The first Put creates the root.
type directory struct {
	root  string
	mount mount
	guard func() error // optional
}

// GuardDirectory makes a directory store call check before it lists or creates files, and fail if
// check does. The check may block. It has no effect on other stores, and must precede any use.
func GuardDirectory(s Store, check func() error) {
	if d, ok := s.(*directory); ok {
		d.guard = check
	}
}

func (d *directory) checkGuard() error {
	if d.guard == nil {
		return nil
	}
	return d.guard()
}

func (d *directory) String() string { return d.root }

func (d *directory) path(name string) string { return filepath.Join(d.root, filepath.FromSlash(name)) }

func (d *directory) failure(operation, name string, err error) error {
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w: %w", ErrDenied, err)
	}
	return failure(operation, d.path(name), err)
}

func (d *directory) Put(ctx context.Context, name string, content io.Reader) error {
	if err := checkNames(name); err != nil {
		return err
	}
	ctx, timer := withStallTimer(ctx)
	defer timer.Close()
	// The pipe keeps an abandoned write from using content after Put has returned.
	r, w := io.Pipe()
	defer context.AfterFunc(ctx, func() { w.CloseWithError(context.Cause(ctx)) })()
	done, err := d.mount.start(ctx, func() error {
		err := d.write(name, r)
		r.CloseWithError(err)
		return err
	})
	if err != nil {
		return d.failure("write", name, err)
	}
	_, err = io.Copy(w, readerFunc(func(b []byte) (int, error) {
		timer.Pause()
		defer timer.Restart()
		return content.Read(b)
	}))
	w.CloseWithError(cmp.Or(err, context.Cause(ctx)))
	return d.failure("write", name, causeOr(ctx, cmp.Or(err, await(ctx, done))))
}

func (d *directory) write(name string, content io.Reader) error {
	f, err := d.create(name)
	if err != nil {
		return err
	}
	if _, err := io.Copy(f, content); err != nil {
		_ = f.Discard() // RemoveIncomplete tries again
		d.removeEmpty(path.Dir(name))
		return err
	}
	if err := f.Commit(); err != nil {
		return err
	}
	// Another process may have created a parent directory and not yet synced it.
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if err := durable.SyncDir(d.path(path.Dir(dir))); err != nil {
			return err
		}
	}
	return nil
}

// create starts over if a Delete removes the directory while it is still empty. Once the temporary
// file exists, the directory cannot be removed.
func (d *directory) create(name string) (f *durable.File, err error) {
	for range 100 {
		if err = d.checkGuard(); err != nil {
			return nil, err
		}
		if err = durable.MkdirAll(d.path(path.Dir(name))); err == nil {
			f, err = durable.CreateWithoutCleanup(d.path(name))
		}
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrExist) {
			break
		}
	}
	return f, err
}

func (d *directory) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if err := checkNames(name); err != nil {
		return nil, err
	}
	ctx, timer := withStallTimer(ctx)
	r, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.CloseWithError(context.Cause(ctx)) })
	opened := make(chan error, 1)
	_, err := d.mount.start(ctx, func() error {
		f, err := os.Open(d.path(name))
		if opened <- err; err != nil {
			return nil
		}
		_, err = io.Copy(w, f)
		w.CloseWithError(err)
		return f.Close()
	})
	if err == nil {
		err = await(ctx, opened)
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = ErrNotFound
	}
	if err != nil {
		timer.Close()
		return nil, d.failure("read", name, err)
	}
	timer.Pause()
	return &download{ctx, timer, r, func(err error) error { return d.failure("read", name, err) }}, nil
}

func (d *directory) Delete(ctx context.Context, names ...string) error {
	if err := checkNames(names...); err != nil {
		return err
	}
	for batch := range slices.Chunk(slices.Clone(names), filesPerCall) {
		if err := d.mount.run(ctx, func() error { return d.remove(batch) }); err != nil {
			return d.failure("delete from", "", err)
		}
	}
	return nil
}

func (d *directory) remove(names []string) error {
	var dirs []string
	for _, name := range names {
		if err := os.Remove(d.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		dirs = append(dirs, path.Dir(name))
	}
	for _, dir := range slices.Compact(dirs) {
		if err := durable.SyncDir(d.path(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		d.removeEmpty(dir)
	}
	return nil
}

// removeEmpty removes dir and its parents below the root, as far as they are empty.
func (d *directory) removeEmpty(dir string) {
	for ; dir != "."; dir = path.Dir(dir) {
		// Remove would also unlink a symbolic link to a directory that holds objects.
		if info, err := os.Lstat(d.path(dir)); err != nil || !info.IsDir() || os.Remove(d.path(dir)) != nil {
			return
		}
	}
}
