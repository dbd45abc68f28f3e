//go:build linux

package lossfs_test

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// twoDirectories durably creates the subdirectories "d" and "e".
func twoDirectories(t *testing.T, dir string) {
	t.Helper()
	require.NoError(t, os.Mkdir(dir+"/d", 0o700))
	require.NoError(t, os.Mkdir(dir+"/e", 0o700))
	syncDir(t, dir)
}

func linkCount(t *testing.T, name string) int {
	t.Helper()
	var st syscall.Stat_t
	require.NoError(t, syscall.Stat(name, &st))
	return int(st.Nlink)
}

func TestLinksShareContentsAcrossPowerCuts(t *testing.T) {
	v, _, dir := mount(t)
	create(t, dir+"/a", "1", true)
	require.NoError(t, os.Link(dir+"/a", dir+"/b"))
	require.NoError(t, os.Link(dir+"/b", dir+"/c"))
	require.ErrorIs(t, os.Link(dir+"/a", dir+"/b"), os.ErrExist)
	require.Equal(t, 3, linkCount(t, dir+"/a"))
	syncDir(t, dir)
	require.NoError(t, v.PowerCut(nil))

	require.Equal(t, 3, linkCount(t, dir+"/c"))
	require.NoError(t, os.Remove(dir+"/b"))
	syncDir(t, dir)
	create(t, dir+"/c", "2", true)
	create(t, dir+"/a", "lost", false)
	require.Equal(t, map[string]string{"a": "lost", "c": "lost"}, tree(t, dir))
	require.NoError(t, v.PowerCut(nil))

	require.Equal(t, map[string]string{"a": "2", "c": "2"}, tree(t, dir))
	require.Equal(t, 2, linkCount(t, dir+"/a"))
	require.EqualValues(t, len("lost"), v.Counters().LostBytes, "a file with several names is counted once")
}

func TestLinkFailsOnFullDisk(t *testing.T) {
	v, _, dir := mount(t)
	create(t, dir+"/a", "1", true)
	v.FailWrites(syscall.ENOSPC)
	require.ErrorIs(t, os.Link(dir+"/a", dir+"/b"), syscall.ENOSPC)
	require.Equal(t, 1, linkCount(t, dir+"/a"))
}
