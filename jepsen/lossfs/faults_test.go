//go:build linux

package lossfs_test

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestInjectedReadErrorsAffectOnlyNamedFiles(t *testing.T) {
	v, _, dir := mount(t)
	twoDirectories(t, dir)
	create(t, dir+"/d/bad", "1", true)
	create(t, dir+"/d/good", "2", true)
	require.NoError(t, os.Link(dir+"/d/bad", dir+"/e/link"))
	want := tree(t, dir) // reading the files also fills the page cache
	open, err := os.Open(dir + "/d/bad")
	require.NoError(t, err)

	v.FailReads(syscall.EIO, "d/bad", "d/missing")
	_, err = open.Read(make([]byte, 1))
	require.ErrorIs(t, err, syscall.EIO)
	require.NoError(t, open.Close())
	_, err = os.ReadFile(dir + "/e/link")
	require.ErrorIs(t, err, syscall.EIO)
	require.NotZero(t, v.Counters().FailedReads)

	syncDir(t, dir+"/e")
	require.NoError(t, v.PowerCut(nil))
	_, err = os.ReadFile(dir + "/d/bad")
	require.ErrorIs(t, err, syscall.EIO, "the fault outlives a power cut")
	_, err = os.ReadFile(dir + "/d/good")
	require.NoError(t, err)

	v.FailReads(0)
	require.Equal(t, want, tree(t, dir))
}

func TestConfinedFaultsAffectOnlyPathsWithPrefix(t *testing.T) {
	v, _, dir := mount(t)
	twoDirectories(t, dir)
	inside, err := os.Create(dir + "/d/a")
	require.NoError(t, err)
	v.Confine("d/")
	v.FailWrites(syscall.ENOSPC)
	v.FailSync(syscall.EIO)

	create(t, dir+"/e/a", "1", true)
	require.ErrorIs(t, os.WriteFile(dir+"/d/b", nil, 0o600), syscall.ENOSPC)
	_, err = inside.WriteString("1")
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorIs(t, inside.Sync(), syscall.EIO)
	require.NoError(t, inside.Close())

	v.Confine("")
	require.ErrorIs(t, os.WriteFile(dir+"/e/b", nil, 0o600), syscall.ENOSPC)
}
