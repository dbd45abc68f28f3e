package archive

import (
	"io"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

// memFS is an in-memory file system that can be cloned while it is in use. In Pebble 2.1.7, Link,
// Lock and ReuseForWrite take a read lock twice, and deadlock if CrashClone starts in between.
type memFS struct {
	*vfs.MemFS
	cloning sync.Mutex
}

func newFS(t require.TestingT) *memFS {
	fs := &memFS{MemFS: vfs.NewCrashableMem()}
	require.NoError(t, fs.MkdirAll(parent, 0o700))
	syncDir(t, fs, "")
	return fs
}

func (fs *memFS) CrashClone(lost vfs.CrashCloneCfg) *memFS {
	fs.cloning.Lock()
	defer fs.cloning.Unlock()
	return &memFS{MemFS: fs.MemFS.CrashClone(lost)}
}

func (fs *memFS) Link(from, to string) error {
	fs.cloning.Lock()
	defer fs.cloning.Unlock()
	return fs.MemFS.Link(from, to)
}

func (fs *memFS) Lock(name string) (io.Closer, error) {
	fs.cloning.Lock()
	defer fs.cloning.Unlock()
	return fs.MemFS.Lock(name)
}

func (fs *memFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	fs.cloning.Lock()
	defer fs.cloning.Unlock()
	return fs.MemFS.ReuseForWrite(from, to, category)
}

func TestMemFSCanBeClonedWhileInUse(t *testing.T) {
	t.Parallel()
	const rounds = 10_000
	fs := newFS(t)
	var cloner sync.WaitGroup
	defer cloner.Wait()
	cloner.Go(func() {
		for range rounds {
			fs.CrashClone(vfs.CrashCloneCfg{})
		}
	})
	for range rounds {
		lock, err := fs.Lock("lock")
		require.NoError(t, err)
		require.NoError(t, lock.Close())
		require.NoError(t, fs.Link("lock", "link"))
		file, err := fs.ReuseForWrite("link", "reused", vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		require.NoError(t, file.Close())
	}
}
