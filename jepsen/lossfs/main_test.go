//go:build linux

package lossfs_test

import (
	"errors"
	"os"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/jepsen/lossfs"
)

// childEnv names the environment variable that holds the path for a child process to open. If the
// variable is set, the test binary acts as a child instead of running tests.
const childEnv = "LOSSFS_TEST_CHILD"

func TestMain(m *testing.M) {
	if path := os.Getenv(childEnv); path != "" {
		os.Exit(serve(path, os.Args[1]))
	}
	os.Exit(clustertest.Main(m, unmountAll))
}

// mounted holds the file systems that tests have mounted.
var mounted sync.Map

func unmountAll() (err error) {
	for v := range mounted.Range {
		err = errors.Join(err, v.(*lossfs.FS).Unmount())
	}
	return err
}

// mount mounts an empty file system and unmounts it when the test ends.
func mount(t *testing.T) (v *lossfs.FS, backing, dir string) {
	t.Helper()
	backing, dir = t.TempDir(), t.TempDir()
	v, err := lossfs.Mount(backing, dir)
	if errors.Is(err, lossfs.ErrNoFUSE) {
		t.Skip(err)
	}
	require.NoError(t, err)
	mounted.Store(v, true)
	t.Cleanup(func() {
		require.NoError(t, v.Unmount())
		mounts, err := os.ReadFile("/proc/self/mounts")
		require.NoError(t, err)
		require.NotContains(t, string(mounts), " "+dir+" ", "a mount is left behind")
	})
	return v, backing, dir
}
