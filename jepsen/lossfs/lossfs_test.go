//go:build linux

package lossfs_test

import (
	"bytes"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/kvonce/kvonce/jepsen/lossfs"
)

// create creates a file with the given contents, and fsyncs it if sync is true.
func create(t *testing.T, name, contents string, sync bool) {
	t.Helper()
	f, err := os.Create(name)
	require.NoError(t, err)
	_, err = f.WriteString(contents)
	require.NoError(t, err)
	if sync {
		require.NoError(t, f.Sync())
	}
	require.NoError(t, f.Close())
}

func syncDir(t *testing.T, name string) {
	t.Helper()
	d, err := os.Open(name)
	require.NoError(t, err)
	require.NoError(t, d.Sync())
	require.NoError(t, d.Close())
}

// tree returns a map from each file under dir to its contents. Directories appear as names that end
// in a slash.
func tree(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == dir {
			return err
		}
		name, err := filepath.Rel(dir, path)
		if err != nil || d.IsDir() {
			all[name+"/"] = ""
			return err
		}
		contents, err := os.ReadFile(path)
		all[name] = string(contents)
		return err
	}))
	return all
}

// A clean unmount loses no data, and the next mount shows the same files.
func TestUnmountPersistsUnsyncedData(t *testing.T) {
	v, backing, dir := mount(t)
	require.NoError(t, os.Mkdir(dir+"/d", 0o700))
	create(t, dir+"/d/a", "1", false)
	require.NoError(t, v.Unmount())
	want := map[string]string{"d/": "", "d/a": "1"}
	require.Equal(t, want, tree(t, backing))
	require.ErrorIs(t, v.PowerCut(nil), os.ErrClosed)

	again, err := lossfs.Mount(backing, dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, again.Unmount()) })
	require.Equal(t, want, tree(t, dir))
}

// Open files do not block a power cut or an unmount. Operations on them fail afterward.
func TestOpenFilesFailAfterPowerCutOrUnmount(t *testing.T) {
	v, _, dir := mount(t)
	f, err := os.Create(dir + "/a")
	require.NoError(t, err)
	require.NoError(t, v.PowerCut(nil))
	_, err = f.WriteString("1")
	require.Error(t, err)
	require.Error(t, f.Sync())
	require.Error(t, f.Close())

	f, err = os.Create(dir + "/b")
	require.NoError(t, err)
	require.ErrorIs(t, v.Unmount(), lossfs.ErrBusy)
	_, err = f.WriteString("1")
	require.Error(t, err)
	require.Error(t, f.Close())
	require.Empty(t, tree(t, dir), "the mountpoint is an ordinary directory again")
}

// An unlinked file can be read and written until it is closed, even after the unlink becomes
// durable.
func TestUnlinkedFileStaysUsableWhileOpen(t *testing.T) {
	v, _, dir := mount(t)
	big := bytes.Repeat([]byte("0123456789"), 1000)
	create(t, dir+"/a", string(big), true)
	f, err := os.OpenFile(dir+"/a", os.O_RDWR, 0)
	require.NoError(t, err)
	require.NoError(t, os.Remove(dir+"/a"))
	syncDir(t, dir)
	_, err = f.WriteAt([]byte("x"), 5000)
	require.NoError(t, err)
	require.NoError(t, f.Sync())
	require.NoError(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	got := make([]byte, len(big))
	_, err = f.ReadAt(got, 0)
	require.NoError(t, err)
	big[5000] = 'x'
	require.Equal(t, string(big), string(got))
	require.NoError(t, f.Close())
	require.NoError(t, v.PowerCut(nil))
	require.Empty(t, tree(t, dir))
}

// A power cut with torn writes keeps some unsynced pages and loses others, always as whole pages.
// The same seed selects the same pages.
func TestTornWritesKeepOrLoseWholePages(t *testing.T) {
	const pages, size = 64, 4096
	run := func(seed uint64) string {
		v, _, dir := mount(t)
		create(t, dir+"/a", string(bytes.Repeat([]byte("-"), pages*size)), true)
		f, err := os.OpenFile(dir+"/a", os.O_WRONLY, 0)
		require.NoError(t, err)
		_, err = f.Write(bytes.Repeat([]byte("+"), pages*size))
		require.NoError(t, err)
		require.NoError(t, f.Close())
		require.NoError(t, v.PowerCut(rand.New(rand.NewPCG(seed, 0))))
		all := tree(t, dir)["a"]
		require.Len(t, all, pages*size)
		kept := ""
		for page := range pages {
			mark := all[page*size : page*size+1]
			require.Equal(t, string(bytes.Repeat([]byte(mark), size)), all[page*size:(page+1)*size])
			kept += mark
		}
		lost := bytes.Count([]byte(kept), []byte("-"))
		require.EqualValues(t, lost*size, v.Counters().LostBytes)
		require.NotZero(t, lost)
		require.NotEqual(t, pages, lost)
		return kept
	}
	require.Equal(t, run(1), run(1))
	require.NotEqual(t, run(1), run(2))
}

// FailSync makes only the next sync fail. A power cut loses the data of the failed sync, even
// though a later sync succeeded.
func TestPowerCutLosesDataOfFailedSync(t *testing.T) {
	v, _, dir := mount(t)
	create(t, dir+"/a", "old", true)
	f, err := os.OpenFile(dir+"/a", os.O_RDWR, 0)
	require.NoError(t, err)
	require.NoError(t, f.Sync())
	v.FailSync(syscall.EIO)
	_, err = f.WriteAt([]byte("new"), 0)
	require.NoError(t, err)
	require.ErrorIs(t, unix.Fdatasync(int(f.Fd())), syscall.EIO)
	require.NoError(t, f.Sync())
	require.Equal(t, map[string]string{"a": "new"}, tree(t, dir))
	require.Equal(t, lossfs.Counters{Syncs: 4}, v.Counters())
	require.NoError(t, f.Close())
	require.NoError(t, v.PowerCut(nil))
	require.Equal(t, map[string]string{"a": "old"}, tree(t, dir))
	require.EqualValues(t, 3, v.Counters().LostBytes)

	v.FailSync(syscall.EIO)
	v.FailSync(0)
	syncDir(t, dir)
	v.FailSync(syscall.EIO)
	d, err := os.Open(dir)
	require.NoError(t, err)
	require.ErrorIs(t, d.Sync(), syscall.EIO)
	require.NoError(t, d.Close())
}

// A page that is rewritten after a failed sync becomes durable at the next sync.
func TestRewriteAfterFailedSyncIsDurable(t *testing.T) {
	v, _, dir := mount(t)
	v.FailSync(syscall.EIO)
	f, err := os.Create(dir + "/a")
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("1"), 0)
	require.NoError(t, err)
	require.ErrorIs(t, f.Sync(), syscall.EIO)
	_, err = f.WriteAt([]byte("2"), 0)
	require.NoError(t, err)
	require.NoError(t, f.Sync())
	require.NoError(t, f.Close())
	require.NoError(t, v.PowerCut(nil))
	require.Equal(t, map[string]string{"a": "2"}, tree(t, dir))
}

func TestDelayedSyncEndsOnHealOrPowerCut(t *testing.T) {
	const delay = 200 * time.Millisecond
	v, _, dir := mount(t)
	f, err := os.Create(dir + "/a")
	require.NoError(t, err)
	v.DelaySync(delay)
	start := time.Now()
	require.NoError(t, f.Sync())
	require.GreaterOrEqual(t, time.Since(start), delay)

	v.DelaySync(time.Hour)
	done := make(chan error, 1)
	go func() { done <- f.Sync() }()
	require.Eventually(t, func() bool { return v.Counters().Syncs == 2 }, time.Minute, time.Millisecond)
	_, err = os.Stat(dir + "/a")
	require.NoError(t, err, "a stalled sync must not block other operations")
	v.DelaySync(0)
	require.NoError(t, <-done, "removing the delay releases waiting syncs")

	v.DelaySync(time.Hour)
	go func() { done <- f.Sync() }()
	require.Eventually(t, func() bool { return v.Counters().Syncs == 3 }, time.Minute, time.Millisecond)
	require.NoError(t, v.PowerCut(nil))
	require.Error(t, <-done)
	require.Error(t, f.Close())
}

func TestInjectedWriteErrorAffectsOperationsThatNeedSpace(t *testing.T) {
	v, _, dir := mount(t)
	f, err := os.Create(dir + "/a")
	require.NoError(t, err)
	defer func() { require.NoError(t, f.Close()) }()
	write := func(off int64, n int) error {
		_, err := f.WriteAt(make([]byte, n), off)
		return err
	}
	require.NoError(t, write(0, 10))
	v.FailWrites(syscall.ENOSPC)
	require.ErrorIs(t, write(10, 1), syscall.ENOSPC)
	require.ErrorIs(t, f.Truncate(11), syscall.ENOSPC)
	require.ErrorIs(t, os.Mkdir(dir+"/d", 0o700), syscall.ENOSPC)
	require.ErrorIs(t, write(0, 1), syscall.ENOSPC, "in-place writes fail too")
	require.NoError(t, f.Truncate(1))
	require.NoError(t, f.Sync())
	v.FailWrites(0)
	require.NoError(t, write(0, 1))
}

func TestMountRejectsMissingDirectories(t *testing.T) {
	_, err := lossfs.Mount(t.TempDir()+"/missing", t.TempDir())
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = lossfs.Mount(t.TempDir(), t.TempDir()+"/missing")
	require.ErrorIs(t, err, os.ErrNotExist)
}

// A process with GOMAXPROCS=1 can use the file system that it serves, and can fork while files on
// that file system are open.
func TestProcessCanUseItsOwnMount(t *testing.T) {
	mount(t) // skips the test if FUSE is unavailable
	dir := filepath.Join(t.TempDir(), "m")
	require.NoError(t, os.Mkdir(dir, 0o700))
	require.NoError(t, os.Mkdir(dir+".backing", 0o700))
	m := open(t, dir, server)
	stuck := time.AfterFunc(time.Minute, func() { _ = unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH) })
	require.Equal(t, "hello<nil>", m.do("run"))
	require.Equal(t, "<nil>", m.do("unmount"))
	require.True(t, stuck.Stop())
}

// Unix sockets accept connections, and their files disappear in a power cut.
func TestUnixSocketsWorkButAreNotDurable(t *testing.T) {
	v, _, dir := mount(t)
	for range 2 {
		l, err := net.Listen("unix", dir+"/s")
		require.NoError(t, err)
		c, err := net.Dial("unix", dir+"/s")
		require.NoError(t, err)
		require.NoError(t, c.Close())
		require.NoError(t, l.Close()) // also removes the socket file
		require.NoFileExists(t, dir+"/s")
	}
	l, err := net.Listen("unix", dir+"/s")
	require.NoError(t, err)
	require.NoError(t, v.PowerCut(nil))
	require.NoFileExists(t, dir+"/s")
	require.NoError(t, l.Close())
}
