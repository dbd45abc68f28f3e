// Package testcache invalidates cached test results when inputs that go test cannot see change.
package testcache

import (
	"io/fs"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// DependsOn invalidates the test's cached result when any file under dir changes. go test tracks
// only the files that a test imports or opens, not those read by its subprocesses, such as the
// compiler.
func DependsOn(t testing.TB, dir string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil && d.Name() == ".git" && d.IsDir() {
			return fs.SkipDir
		}
		return err // listing a directory makes go test track its files' modification times
	}))
}
