//go:build !windows

package lossfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

const (
	// cacheTime is how long the kernel may cache names and attributes. It is effectively unlimited,
	// because all changes go through the kernel.
	cacheTime = 24 * time.Hour
	// maxWrite is the maximum size of one FUSE write request, in bytes.
	maxWrite = 1 << 20
)

// A session is one mount of the file system. Each power cut starts a new session.
type session struct {
	faults     *faults
	mountpoint string
	root       *dir
	server     *fuse.Server
	died       chan struct{}  // closed when the power is cut
	uncaching  sync.WaitGroup // tracks the goroutines started by uncache

	mu      sync.Mutex // guards the journal and the state of the nodes
	dead    bool
	journal journal
}

// startSession mounts the file system and serves the contents of the backing directory.
func startSession(v *FS) (*session, error) {
	s := &session{faults: v.faults, mountpoint: v.mountpoint, died: make(chan struct{})}
	s.root = &dir{base: base{session: s, mode: 0o700, modTime: time.Now(), location: location{name: v.backing}}}
	fd, err := attach(v.mountpoint)
	if err != nil {
		return nil, err
	}
	var loadErr error
	raw := fs.NewNodeFS(s.root, options(func(ctx context.Context) { loadErr = s.root.load(ctx, map[uint64]*file{}) }))
	// A mountpoint of the form /dev/fd/N makes go-fuse use a descriptor that is already mounted.
	s.server, err = fuse.NewServer(raw, fmt.Sprintf("/dev/fd/%d", fd), mountOptions())
	if err != nil {
		return nil, errors.Join(err, detach(v.mountpoint, true))
	}
	go s.server.Serve()
	if err := errors.Join(loadErr, disablePolling(v.mountpoint)); err != nil {
		return nil, errors.Join(err, s.stop(true))
	}
	return s, nil
}

func options(onAdd func(context.Context)) *fs.Options {
	timeout := cacheTime
	return &fs.Options{
		MountOptions:    *mountOptions(),
		EntryTimeout:    &timeout,
		AttrTimeout:     &timeout,
		NullPermissions: true,
		OnAdd:           onAdd,
	}
}

func mountOptions() *fuse.MountOptions {
	return &fuse.MountOptions{
		MaxWrite:      maxWrite,
		DisableXAttrs: true,
		Logger:        log.New(io.Discard, "", 0), // go-fuse logs only errors that it also returns to the kernel
	}
}

// stop unmounts the file system and waits for the server to exit.
func (s *session) stop(force bool) error {
	err := detach(s.mountpoint, force)
	if err == nil || errors.Is(err, ErrBusy) {
		s.server.Wait()
		s.uncaching.Wait()
	}
	return err
}

// do runs f with s.mu held. After a power cut, it returns EIO without running f.
func (s *session) do(f func() error) syscall.Errno {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dead {
		return syscall.EIO
	}
	return fs.ToErrno(f())
}

// record adds a change to the journal.
func (s *session) record(c change) syscall.Errno {
	return s.do(func() error {
		if errno := s.faults.writeError(c.grows); errno != 0 && c.grows != "" {
			return errno
		}
		if c.removed != nil {
			c.removed.nlink--
		}
		if c.link {
			c.moved.nlink++
		}
		s.journal = append(s.journal, c)
		return nil
	})
}

// forget releases a node after one of its names was removed, unless the node still has another
// name.
func (s *session) forget(n *fs.Inode) {
	s.mu.Lock()
	f, ok := n.Operations().(*file)
	named := ok && f.nlink > 0
	s.mu.Unlock()
	if !named {
		n.ForgetPersistent()
	}
}

// uncache makes the kernel drop the cached data of a failed write. This is needed because the
// kernel caches data before it sends the write request. The kernel drops the data only after it has
// received the response to that request, so uncache must not block.
func (s *session) uncache(f *file, off, n int64) {
	s.uncaching.Go(func() {
		f.NotifyContent(off, n) // fails only if the kernel has already forgotten the file
	})
}

// sync waits for the sync delay and then calls f. If a sync failure is injected, it calls the
// failed callback instead and returns the injected error.
func (s *session) sync(path string, f func() error, failed func()) syscall.Errno {
	fault := s.faults.nextSyncError(path)
	s.faults.wait(s.died)
	return s.do(func() error {
		if fault != 0 {
			failed()
			return fault
		}
		return f()
	})
}

// cutPower makes all further operations fail and counts the lost bytes. If the random source torn
// is not nil, it first makes a random subset of the unsynced pages durable.
func (s *session) cutPower(torn *rand.Rand) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dead = true
	close(s.died)
	return s.root.walk(func(f *file) error {
		lost, err := f.tear(torn)
		s.faults.addLostBytes(lost)
		return err
	})
}

// syncAll makes everything durable.
func (s *session) syncAll() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := commit(s.journal)
	s.journal = nil
	if err != nil {
		return err
	}
	return s.root.walk((*file).flush)
}

// walk calls f once for each file that has a name. Files are visited in path order, and a file with
// several names is visited at the first one.
func (d *dir) walk(f func(*file) error) error { return d.walkUnseen(map[*file]bool{}, f) }

func (d *dir) walkUnseen(seen map[*file]bool, f func(*file) error) error {
	children := d.Children()
	for _, name := range slices.Sorted(maps.Keys(children)) {
		var err error
		switch n := children[name].Operations().(type) {
		case *dir:
			err = n.walkUnseen(seen, f)
		case *file:
			if !seen[n] {
				seen[n] = true
				err = f(n)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
