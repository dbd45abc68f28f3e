// Package testcache invalidates cached test results after a change to inputs that "go test" does
// not track.
package testcache

import (
	"io/fs"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// DependsOn invalidates the test's cached result when any file under dir changes. The "go test"
// command tracks only the files that a test imports or opens. It does not track the files that the
// test's subprocesses, such as the compiler, read.
func DependsOn(t testing.TB, dir string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil && d.Name() == ".git" && d.IsDir() {
			return fs.SkipDir
		}
		return err // Listing a directory makes "go test" track the modification times of its files.
	}))
}
