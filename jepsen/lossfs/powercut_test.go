//go:build linux

package lossfs_test

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// powerCuts lists sequences of file operations, each with the files expected after a subsequent
// power cut.
var powerCuts = []struct {
	name string
	do   func(t *testing.T, dir string)
	want map[string]string
}{
	{"unsynced file", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", false)
	}, map[string]string{}},
	{"syncing a new file persists its creation", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", true)
	}, map[string]string{"a": "1"}},
	{"synced directory, unsynced contents", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", false)
		syncDir(t, dir)
	}, map[string]string{"a": ""}},
	{"changed after the sync", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1234", true)
		f, err := os.OpenFile(dir+"/a", os.O_WRONLY|os.O_APPEND, 0)
		require.NoError(t, err)
		_, err = f.WriteString("5678")
		require.NoError(t, err)
		require.NoError(t, f.Close())
		require.Equal(t, map[string]string{"a": "12345678"}, tree(t, dir))
	}, map[string]string{"a": "1234"}},
	{"truncated after the sync", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1234", true)
		require.NoError(t, os.Truncate(dir+"/a", 1))
		require.NoError(t, os.Truncate(dir+"/a", 3))
		require.Equal(t, map[string]string{"a": "1\x00\x00"}, tree(t, dir))
	}, map[string]string{"a": "1234"}},
	{"truncated, extended and synced", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1234", true)
		create(t, dir+"/b", "1234", false)
		for _, name := range []string{dir + "/a", dir + "/b"} {
			f, err := os.OpenFile(name, os.O_WRONLY, 0)
			require.NoError(t, err)
			require.NoError(t, f.Truncate(1))
			require.NoError(t, f.Truncate(3))
			require.NoError(t, f.Sync())
			require.NoError(t, f.Close())
		}
	}, map[string]string{"a": "1\x00\x00", "b": "1\x00\x00"}},
	{"synced after its removal", func(t *testing.T, dir string) {
		f, err := os.Create(dir + "/a")
		require.NoError(t, err)
		require.NoError(t, os.Remove(dir+"/a"))
		require.NoError(t, f.Sync())
		require.NoError(t, f.Close())
	}, map[string]string{}},
	{"rename without a sync of the directory", func(t *testing.T, dir string) {
		create(t, dir+"/a", "old", true)
		create(t, dir+"/a.tmp", "new", true)
		require.NoError(t, os.Rename(dir+"/a.tmp", dir+"/a"))
		require.Equal(t, map[string]string{"a": "new"}, tree(t, dir))
	}, map[string]string{"a": "old", "a.tmp": "new"}},
	{"rename with a sync of the directory", func(t *testing.T, dir string) {
		create(t, dir+"/a", "old", true)
		create(t, dir+"/a.tmp", "new", true)
		require.NoError(t, os.Rename(dir+"/a.tmp", dir+"/a"))
		syncDir(t, dir)
	}, map[string]string{"a": "new"}},
	{"rename of an unsynced file with a sync of the directory", func(t *testing.T, dir string) {
		create(t, dir+"/a", "old", true)
		create(t, dir+"/a.tmp", "new", false)
		require.NoError(t, os.Rename(dir+"/a.tmp", dir+"/a"))
		syncDir(t, dir)
	}, map[string]string{"a": ""}},
	{"written under a name that isn't durable", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", true)
		require.NoError(t, os.Rename(dir+"/a", dir+"/b"))
		create(t, dir+"/b", "2", true)
	}, map[string]string{"a": "2"}},
	{"name reused, and the new file synced", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", true)
		require.NoError(t, os.Rename(dir+"/a", dir+"/b"))
		create(t, dir+"/a", "2", true)
	}, map[string]string{"a": "2", "b": "1"}},
	{"removal without a sync", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", true)
		require.NoError(t, os.Remove(dir+"/a"))
		require.Empty(t, tree(t, dir))
	}, map[string]string{"a": "1"}},
	{"removal with a sync", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", true)
		require.NoError(t, os.Remove(dir+"/a"))
		syncDir(t, dir)
	}, map[string]string{}},
	{"unsynced directory", func(t *testing.T, dir string) {
		require.NoError(t, os.Mkdir(dir+"/d", 0o700))
	}, map[string]string{}},
	{"synced file in new directories", func(t *testing.T, dir string) {
		require.NoError(t, os.MkdirAll(dir+"/d/e", 0o700))
		create(t, dir+"/d/e/a", "1", true)
	}, map[string]string{"d/": "", "d/e/": "", "d/e/a": "1"}},
	{"rename between directories, one of them synced", func(t *testing.T, dir string) {
		require.NoError(t, os.Mkdir(dir+"/d", 0o700))
		require.NoError(t, os.Mkdir(dir+"/e", 0o700))
		syncDir(t, dir)
		create(t, dir+"/d/a", "1", true)
		require.NoError(t, os.Rename(dir+"/d/a", dir+"/e/b"))
		syncDir(t, dir+"/d")
	}, map[string]string{"d/": "", "e/": "", "e/b": "1"}},
	{"rename of a directory", func(t *testing.T, dir string) {
		require.NoError(t, os.Mkdir(dir+"/d", 0o700))
		create(t, dir+"/d/a", "1", true)
		require.NoError(t, os.Rename(dir+"/d", dir+"/e"))
		syncDir(t, dir)
		create(t, dir+"/e/b", "2", true)
		require.NoError(t, os.Rename(dir+"/e", dir+"/f"))
	}, map[string]string{"e/": "", "e/a": "1", "e/b": "2"}},
	{"unsynced link", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", true)
		require.NoError(t, os.Link(dir+"/a", dir+"/b"))
		require.Equal(t, map[string]string{"a": "1", "b": "1"}, tree(t, dir))
	}, map[string]string{"a": "1"}},
	{"synced link to unsynced contents in an unsynced directory", func(t *testing.T, dir string) {
		twoDirectories(t, dir)
		create(t, dir+"/d/a", "1", false)
		require.NoError(t, os.Link(dir+"/d/a", dir+"/e/b"))
		syncDir(t, dir+"/e")
	}, map[string]string{"d/": "", "e/": "", "d/a": "", "e/b": ""}},
	{"link with a sync of the source directory only", func(t *testing.T, dir string) {
		twoDirectories(t, dir)
		create(t, dir+"/d/a", "1", true)
		require.NoError(t, os.Link(dir+"/d/a", dir+"/e/b"))
		syncDir(t, dir+"/d")
	}, map[string]string{"d/": "", "e/": "", "d/a": "1"}},
	{"synced removal of the source persists an earlier link", func(t *testing.T, dir string) {
		twoDirectories(t, dir)
		create(t, dir+"/d/a", "1", true)
		require.NoError(t, os.Link(dir+"/d/a", dir+"/e/b"))
		require.NoError(t, os.Remove(dir+"/d/a"))
		syncDir(t, dir+"/d")
	}, map[string]string{"d/": "", "e/": "", "e/b": "1"}},
	{"written through a link that outlives its source", func(t *testing.T, dir string) {
		create(t, dir+"/a", "1", true)
		require.NoError(t, os.Link(dir+"/a", dir+"/b"))
		require.NoError(t, os.Rename(dir+"/b", dir+"/c"))
		create(t, dir+"/a.tmp", "new", true)
		require.NoError(t, os.Rename(dir+"/a.tmp", dir+"/a"))
		syncDir(t, dir)
		create(t, dir+"/c", "2", true)
	}, map[string]string{"a": "new", "c": "2"}},
	{"removal of a directory", func(t *testing.T, dir string) {
		require.NoError(t, os.Mkdir(dir+"/d", 0o700))
		create(t, dir+"/d/a", "1", true)
		require.ErrorIs(t, os.Remove(dir+"/d"), syscall.ENOTEMPTY)
		require.NoError(t, os.RemoveAll(dir+"/d"))
		syncDir(t, dir)
	}, map[string]string{}},
}

// After a power cut, both the mountpoint and the backing directory hold exactly the durable files.
func TestPowerCutKeepsOnlyDurableState(t *testing.T) {
	for _, test := range powerCuts {
		t.Run(test.name, func(t *testing.T) {
			v, backing, dir := mount(t)
			test.do(t, dir)
			require.NoError(t, v.PowerCut(nil))
			require.Equal(t, test.want, tree(t, dir))
			require.Equal(t, test.want, tree(t, backing))
		})
	}
}
